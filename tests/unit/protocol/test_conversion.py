"""Wrong values are refused in our own words, with their field and the allowed values."""

from typing import Any

import msgspec
import pytest

from ariacluster import node_settings
from ariacluster.domain.errors import Conflict, InvalidInput
from ariacluster.domain.settings import ClusterSettings
from ariacluster.messages import languages, to_text
from ariacluster.protocol import groups, joining, lock, requests
from ariacluster.protocol.conversion import convert, decode_json
from ariacluster.protocol.error_documents import error_from, problem_of
from ariacluster.protocol.requests import BatchRequest, MoveRequest, NodePatch, SettingsPatch, TaskCreate


def refusal(data: Any, kind: type) -> InvalidInput:
    """Return the error for the data, which must be the same in a form and in a request."""
    with pytest.raises(InvalidInput) as converted:
        convert(data, kind)
    with pytest.raises(InvalidInput) as decoded:
        decode_json(msgspec.json.encode(data), kind)
    assert (converted.value.field, converted.value.message) == (decoded.value.field, decoded.value.message)
    return converted.value


@pytest.mark.parametrize(
    ("kind", "field", "value", "sentence"),
    [
        (SettingsPatch, "slow_speed_limit", 2, "Must be a speed of at least 1 kB/s."),
        (SettingsPatch, "slow_speed_limit", "5M", "Must be a whole number of at least 1,000."),
        (SettingsPatch, "data_cap_day", 31, "Must be a whole number from 1 to 28."),
        (SettingsPatch, "max_attempts", 0, "Must be a whole number from 1 to 100."),
        (SettingsPatch, "min_free", 10**20, "Must be a size from 0 to 9 PB."),
        (SettingsPatch, "node_timeout", 1, "Must be a duration from 2 s to 1 d."),
        (SettingsPatch, "relay", "on", "Must be true or false."),
        (SettingsPatch, "origin_limits", {"a": -1}, "Each value must be a whole number from 0 to 1,000,000."),
        (NodePatch, "download_limit", 99999999999999 * 10**12, "Must be a speed from 0 to 1 PB/s."),
        (TaskCreate, "copies", "many", "Must be a whole number, or all."),
        (TaskCreate, "not_before", "soon", "Must be a time with its offset, such as 2030-12-24T18:00:00+01:00."),
        (TaskCreate, "urls", "a", "Must be a list."),
        (joining.JoinBody, "target", "x" * 1001, "Must be a text of at most 1,000 characters."),
        (ClusterSettings, "slow_mode", "x - at `$.relay`", "Must be one of auto, on, off."),
    ],
    ids=lambda value: str(value)[:20],
)
def test_refusal_names_the_allowed_values(kind: type, field: str, value: Any, sentence: str) -> None:
    error = refusal({field: value}, kind)
    assert (error.field, error.detail) == (field, sentence)


def test_refusal_is_translated() -> None:
    error = error_from(problem_of(refusal({"slow_speed_limit": 2}, SettingsPatch)))
    assert to_text(error.message, "de") == "Erwartet wird: eine Geschwindigkeit von mindestens 1 kB/s."


@pytest.mark.parametrize(
    ("kind", "data", "field", "sentence"),
    [
        (MoveRequest, {}, "node", "The field 'node' is missing."),
        (MoveRequest, {"node": "a", "from": 1}, "from", "Must be a text."),
        (BatchRequest, {"tasks": [{}, {"paused": 1}]}, "tasks[1].paused", "Must be true or false."),
        (SettingsPatch, {"logins": {"a": {"x": 1}}}, "logins", "Unknown field 'x'."),
    ],
)
def test_refusal_has_the_path_of_the_field(kind: type, data: Any, field: str, sentence: str) -> None:
    error = refusal(data, kind)
    assert (error.field, error.detail) == (field, sentence)


def test_every_field_of_a_request_has_words_for_its_values() -> None:
    declared = [kind for module in (requests, groups, joining, lock, node_settings) for kind in vars(module).values()]
    structs = [kind for kind in declared if isinstance(kind, type) and issubclass(kind, msgspec.Struct)]
    for kind in structs:
        for field in msgspec.structs.fields(kind):
            with pytest.raises(InvalidInput) as caught:
                convert({field.encode_name: object()}, kind)
            if caught.value.field == field.encode_name:
                assert caught.value.message.startswith("input.expected "), (kind, field.name)
                assert not any("allowed." in to_text(caught.value.message, code) for code in languages())


@pytest.mark.parametrize(
    ("body", "sentence"),
    [
        (b'{"url" 1}', "The body is not valid JSON: there is a mistake at byte 7."),
        (b'{"url"', "The body is not valid JSON: it is incomplete."),
        (b'{"url": "\xff"}', "The body is not valid JSON: it is not in UTF-8."),
        (b'{"options": {"a": 1e999}}', "This value is not valid."),
    ],
)
def test_broken_json_is_explained(body: bytes, sentence: str) -> None:
    with pytest.raises(InvalidInput) as caught:
        decode_json(body, TaskCreate)
    assert caught.value.detail == sentence


@pytest.mark.parametrize("code", ["node_error.online", "refused.duplicate_force"])
def test_only_the_api_names_the_parameter_force(code: str) -> None:
    problem = problem_of(Conflict(code, node="nas", reason="You have it."))
    assert problem.detail.count("force") == 1
    received = error_from(problem)
    assert problem_of(received) == problem
    assert not any("force" in to_text(received.message, language) for language in languages())
