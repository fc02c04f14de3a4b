"""Where `add` finds the token for Hugging Face, and which links get it."""

from pathlib import Path

import pytest

from ariacluster.cli.commands.add_models import HubLinks, read_saved_token
from ariacluster.protocol.requests import TaskCreate

VARIABLES = ["HF_TOKEN", "HUGGING_FACE_HUB_TOKEN", "HF_TOKEN_PATH", "HF_HOME", "XDG_CACHE_HOME", "HOME"]
"""In the order in which `hf` tries them."""
FILES = {
    "HF_TOKEN_PATH": "",
    "HF_HOME": "token",
    "XDG_CACHE_HOME": "huggingface/token",
    "HOME": ".cache/huggingface/token",
}


@pytest.mark.parametrize("first", VARIABLES)
def test_token_is_found_as_hf_finds_it(first: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [*VARIABLES, "HF_HUB_DISABLE_IMPLICIT_TOKEN"]:
        monkeypatch.delenv(name, raising=False)
    for name in VARIABLES[VARIABLES.index(first) :]:
        monkeypatch.setenv(name, str(tmp_path / name) if name in FILES else name)
        if name in FILES:
            file = tmp_path / name / FILES[name]
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(f"{name}\n")
    links = HubLinks(hub_mirror="", token="", saved_token=read_saved_token())
    assert links.token_for("https://huggingface.co/o/m/resolve/main/a", TaskCreate()) == first
    assert not links.token_for("https://huggingface.co.example/o/m/resolve/main/a", TaskCreate())
