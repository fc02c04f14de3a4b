"""Tests of the table that maps the codes of messages to their causes."""

import re
from pathlib import Path

from ariacluster.domain.causes import BITTORRENT_CODES, CODES, OLDER_FILES_CODES, Cause, cause_of, causes_in
from ariacluster.messages import message, texts

ROOT = Path(__file__).parents[3]
COMPARED_TEXT = re.compile(r'(?:[=!]= | in \(|starts[wW]ith\(+)"([a-z_]+\.[a-z_.]*)')
"""Matches a comparison with a text that looks like a code, or like the start of one."""

ALL_CODES = [code for codes in CODES.values() for code in codes]


def test_every_code_has_an_english_text() -> None:
    assert {*ALL_CODES, *OLDER_FILES_CODES, *BITTORRENT_CODES} - texts().keys() == set()


def test_every_cause_has_codes_of_its_own() -> None:
    assert {cause for cause, codes in CODES.items() if codes} == set(Cause)
    assert len(ALL_CODES) == len(set(ALL_CODES))


def test_cause_depends_on_the_whole_code() -> None:
    assert cause_of("storage.no_room") is Cause.NO_ROOM
    assert cause_of(message("storage.no_room", size="1 GB")) is Cause.NO_ROOM
    assert cause_of("storage.no_room_at_all") is None
    assert cause_of("") is None


def test_quoted_errors_count_only_in_causes_in() -> None:
    error = message("group.on_node", error=message("copy.source_error", error="storage.in_use"))

    assert cause_of(error) is None
    assert causes_in(error) == {Cause.SENDER_FAILED, Cause.FILE_IN_USE}


def test_no_other_module_compares_a_code() -> None:
    folders = [ROOT / "ariacluster", ROOT / "node/ariacluster_node", ROOT / "ui/ariacluster_ui"]
    files = [file for folder in folders for file in folder.rglob("*") if file.suffix in (".py", ".js", ".vue")]
    compared = {(file.name, text) for file in files for text in COMPARED_TEXT.findall(file.read_text("utf-8"))}

    assert {(name, text) for name, text in compared if any(code.startswith(text) for code in texts())} == set()
