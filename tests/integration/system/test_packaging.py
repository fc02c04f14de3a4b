"""The sdist, the wheel that is built from it, and the workflows. `scripts/test --wheel` runs the installed wheel."""

import os
import shutil
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest
from packaging.metadata import Metadata

from ariacluster import __version__
from tests.integration.system import checkout
from tests.support.commands import ROOT, output_of

pytestmark = [pytest.mark.integration, pytest.mark.needs_sources]

ACTIONLINT = shutil.which("actionlint", path=f"{sys.prefix}/actionlint/bin:{os.environ['PATH']}")


@pytest.mark.slow
async def test_sdist_and_wheel_are_complete(tmp_path: Path) -> None:
    # In the checkout, setuptools would also pack the files that earlier builds have listed.
    sources = await checkout.copy_to(tmp_path)
    await output_of(sys.executable, "-m", "build", "--no-isolation", tmp_path)
    name = f"ariacluster-{__version__}"

    with tarfile.open(tmp_path / "dist" / f"{name}.tar.gz") as sdist:
        packed = {member.name.removeprefix(f"{name}/") for member in sdist if member.isfile()}
    assert {file for file in sources - packed if not file.startswith(".")} == set()

    with zipfile.ZipFile(tmp_path / "dist" / f"{name}-py3-none-any.whl") as wheel:
        installed = {file for file in wheel.namelist() if not file.startswith(f"{name}.dist-info/")}
        metadata = Metadata.from_email(wheel.read(f"{name}.dist-info/METADATA"), validate=True)
    paths = {file.removeprefix("node/").removeprefix("ui/") for file in sources}
    assert installed == {path for path in paths if path.startswith("ariacluster")}
    assert metadata.license_files == ["LICENSE"]


def test_changelog_has_this_version() -> None:
    assert f"## {__version__}" in (ROOT / "CHANGELOG.md").read_text("utf-8").splitlines()


async def test_workflows_are_valid() -> None:
    if not ACTIONLINT:
        pytest.skip("needs actionlint")
    await output_of(ACTIONLINT, *ROOT.glob(".github/workflows/*.yml"))
