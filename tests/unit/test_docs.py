"""The documentation matches the code: generated pages are up to date; links, anchors and file names exist."""

import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from ariacluster.domain.task import TRANSITIONS, TaskState
from tests.support.documentation.commands import EXAMPLE, blocks_of, commands_of
from tests.support.documentation.generate import DOCS, GENERATED, MEANING, REFERENCE, task_states
from tests.support.documentation.screenshots import SIMULATED

ROOT = DOCS.parent
FOLDERS = [ROOT / name for name in ("ariacluster", "config", "docs", "node", "scripts", "tests", "ui")]
SOURCES = [file for folder in FOLDERS for file in folder.rglob("*") if "node_modules" not in file.parts]
FILES = [file.as_posix() for file in (*ROOT.iterdir(), *SOURCES)]
PAGES = [*ROOT.glob("*.md"), *(file for file in SOURCES if file.suffix == ".md")]
PACKAGES = [file for name in ("ariacluster", "node", "ui") for file in (ROOT / name).rglob("__init__.py")]
OUTSIDE_THE_REFERENCE = sorted(DOCS.glob("*.md"))
NO_GUIDES = ("README.md", "how-it-works.md", "known-problems.md", "contributing.md")
GUIDES = [page.name for page in OUTSIDE_THE_REFERENCE if page.name not in NO_GUIDES]
HANDWRITTEN = [page for page in sorted(DOCS.rglob("*.md")) if page.name not in (*GENERATED, "benchmarks.md")]
MAX_GUIDE_WORDS, MAX_README_WORDS, MAX_BENCHMARK_WORDS = 9_000, 1_000, 1_200
MAX_KNOWN_PROBLEMS = 25
MAX_ARCHITECTURE_WORDS = 1_800
every_page = pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))

END_AFTER_PARSING = """
import argparse, sys
parse = argparse.ArgumentParser.parse_args
if any(word.startswith("tests.") for word in sys.orig_argv):
    argparse.ArgumentParser.parse_args = lambda *arguments: parse(*arguments) and sys.exit("accepted")
"""


@pytest.mark.parametrize("name", GENERATED)
def test_generated_page_is_up_to_date(name: str) -> None:
    assert (REFERENCE / name).read_text("utf-8") == GENERATED[name](), "run scripts/docs"


@pytest.mark.parametrize("name", GUIDES)
def test_guide_begins_with_one_sentence_then_a_command_with_its_whole_output_or_a_picture(name: str) -> None:
    _title, purpose, rest = (DOCS / name).read_text("utf-8").split("\n\n", 2)
    assert purpose.endswith(".") and not re.search(r"[.!?]\s", purpose)
    example = EXAMPLE.match(rest)
    assert (example and "…" not in example[2]) or rest.startswith("![")


@pytest.mark.parametrize(("heading", "shell"), [("Windows", "powershell"), ("macOS", "zsh")])
def test_installation_on_other_systems_ends_with_the_tested_commands(heading: str, shell: str) -> None:
    [block] = blocks_of("docs/installation.md", shell, heading)
    commands = [line.partition("#")[0].strip() for line in block.splitlines()]
    assert commands[-2:] == commands_of("docs/installation.md")[:2]
    assert "&&" not in block, "the PowerShell that comes with Windows doesn't know it"


def test_guides_are_short() -> None:
    assert sum(_count_words(page) for page in OUTSIDE_THE_REFERENCE) <= MAX_GUIDE_WORDS


def test_known_problems_are_few_and_each_has_advice() -> None:
    entries = re.findall(r"^- \*\*.+?\*\*(.*)", _prose(DOCS / "known-problems.md"), re.MULTILINE)
    assert 0 < len(entries) <= MAX_KNOWN_PROBLEMS
    assert all(entries)


def test_readme_is_short() -> None:
    assert len(_prose(ROOT / "README.md").split()) <= MAX_README_WORDS


def test_architecture_is_short_and_begins_with_one_download() -> None:
    words = (ROOT / "ARCHITECTURE.md").read_text("utf-8").split()
    assert len(words) <= MAX_ARCHITECTURE_WORDS
    assert "## Invariants of the state" in " ".join(words[:1_000]), "the path of one download must end before that"


def test_readme_names_what_the_cluster_is_made_of() -> None:
    opening, _, rest = (ROOT / "README.md").read_text("utf-8").partition("\n## ")
    in_opening = ("peer-to-peer", "mDNS", "Raft", "leader", "aria2", "failover.webp", "scripts/demo", "scripts/test")
    assert [word for word in in_opening if word not in opening] == []
    further = ("dispatcher", "worker", "tags", "REST API", "NiceGUI", "dashboard", "node status", "Docker Compose")
    assert [word for word in further if word not in rest] == []


def test_benchmarks_are_one_short_page_with_two_tables_and_one_chart() -> None:
    page = REFERENCE / "benchmarks.md"
    assert _count_words(page) <= MAX_BENCHMARK_WORDS
    assert (_prose(page).count("\n|---"), _prose(page).count("![")) == (2, 1)


def test_benchmarks_are_from_a_full_run() -> None:
    page = _prose(REFERENCE / "benchmarks.md")
    assert "All figures are from one run on" in page and "trial" not in page, "run scripts/bench peers"


def test_readme_has_figures_of_the_benchmarks() -> None:
    in_readme = _measured_rows(ROOT / "README.md")
    assert in_readme and set(in_readme) <= set(_measured_rows(REFERENCE / "benchmarks.md")), "run scripts/bench peers"


@pytest.mark.parametrize("page", HANDWRITTEN, ids=lambda page: str(page.relative_to(DOCS)))
def test_page_says_download_folder_and_node(page: Path) -> None:
    text = re.sub(r"\]\(.*?\)|/tasks|/groups|Unix group", "", page.read_text("utf-8"))
    assert re.findall(r"(?i)\b(?:task|job|group|member|worker|witness|keeper)(?:e?s)?\b", text) == []


def test_navigation_has_every_page() -> None:
    listed = re.findall(r"[\w/-]+\.md", (ROOT / "mkdocs.yml").read_text("utf-8"))
    assert sorted(listed) == sorted(page.relative_to(DOCS).as_posix() for page in DOCS.rglob("*.md"))


@pytest.mark.parametrize("folder", [DOCS, REFERENCE], ids=lambda folder: folder.name)
def test_overview_links_to_every_page_of_its_folder(folder: Path) -> None:
    linked = re.findall(r"\(([\w-]+\.md)\)", (folder / "README.md").read_text("utf-8"))
    assert {"README.md", *linked} == {page.name for page in folder.glob("*.md")}


def test_pictures_are_used_and_say_what_cluster_they_show() -> None:
    text = "".join(page.read_text("utf-8") for page in PAGES)
    captions = re.findall(r"pictures/([\w-]+\.\w+).*\n+(.*)", text)
    assert {name for name, _ in captions} == {file.name for file in (DOCS / "pictures").iterdir()}
    assert [name for name, caption in captions if ("simulated" if name in SIMULATED else "real") not in caption] == []


def test_every_state_is_explained() -> None:
    assert MEANING.keys() == set(TaskState)
    assert all(f"| {move.when} |" in task_states() for move in TRANSITIONS.values())


@every_page
def test_relative_links_resolve(page: Path) -> None:
    links = re.findall(r"\]\(([^)\s]+)\)|<img src=\"([^\"]+)\"", _prose(page))
    relative = [link or image for link, image in links if not re.match(r"[a-z]+:", link or image)]
    assert [link for link in relative if not _resolves(page, link)] == []


@pytest.mark.parametrize("package", PACKAGES, ids=lambda file: str(file.parent.relative_to(ROOT)))
def test_package_is_described_and_small(package: Path) -> None:
    assert re.match(r'"""[^"]+Entry point: [^"]+Invariants:', package.read_text("utf-8"))
    assert len(list(package.parent.glob("*.py"))) <= 25


@pytest.mark.parametrize("page", PAGES + PACKAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_file_names_exist(page: Path) -> None:
    names = set(re.findall(r"`([\w./-]+\.(?:py|js|css|cfg))`", _prose(page)))
    assert [name for name in names if not any(file.endswith(f"/{name}") for file in FILES)] == []


def _count_words(page: Path) -> int:
    return len(page.read_text("utf-8").split())


def _measured_rows(page: Path) -> list[str]:
    """Return the rows of the table that `scripts/bench peers` has written, without its heading."""
    generated = _prose(page).partition("<!--peers-->")[2].partition("<!--/peers-->")[0]
    return [line for line in generated.splitlines() if line.startswith("|")][2:]


def _prose(page: Path) -> str:
    return re.sub(r"```.*?```", "", page.read_text("utf-8"), flags=re.DOTALL)


def _resolves(page: Path, link: str) -> bool:
    name, _, anchor = link.partition("#")
    target = page.parent / name if name else page
    return target.exists() and (not anchor or anchor in _anchors(target))


def _anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub makes of the headings."""
    headings = re.findall(r"^#+ (.+)$", _prose(page), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.skipif(not os.environ.get("TEST_BENCHMARKS"), reason="slow: set TEST_BENCHMARKS=1")
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("command", commands_of("tests/bench/README.md"))
def test_benchmark_command_runs_to_its_end(command: str) -> None:
    subprocess.run(shlex.split(command), cwd=ROOT, check=True)


@pytest.mark.parametrize("command", commands_of("tests/bench/README.md"))
@pytest.mark.slow
def test_benchmark_command_has_valid_arguments(command: str, tmp_path: Path) -> None:
    """The command runs as it is written, but ends as soon as its arguments are accepted."""
    (tmp_path / "sitecustomize.py").write_text(END_AFTER_PARSING)
    env = os.environ | {"PYTHONPATH": str(tmp_path)}
    done = subprocess.run(shlex.split(command), cwd=ROOT, env=env, capture_output=True, text=True, check=False)
    assert done.stderr.endswith("accepted\n"), done.stderr
