"""The table has every option of aria2, and aria2c gets none that names a path or a program."""

import re
import subprocess

import pytest

from ariacluster.domain.aria2_options import ARIA2, GLOBAL, KEEP_PAGE, OPTIONS, PROCESS, REFUSED, TRUSTED_HOSTS
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.task_validation import validate_task
from ariacluster.messages import to_text


def test_table_has_the_options_of_aria2_and_accepts_their_values() -> None:
    program = pytest.importorskip("aria2c", reason="needs aria2 1.37 from its wheel").ARIA2C
    text = subprocess.run([program, "--help=#all"], capture_output=True, text=True, check=True).stdout
    _, *parts = re.split(r"\n (?:-\w, )?--([\w-]+)", text)
    described = dict(zip(parts[::2], parts[1::2], strict=True))
    assert OPTIONS.keys() - {KEEP_PAGE, TRUSTED_HOSTS} == described.keys()
    for name, description in described.items():
        for values in re.findall(r"Default: (.+)|Possible Values: (\w+(?:, \w+)+)\n", description):
            for value in "".join(values).split(", "):
                OPTIONS[name].value.normalize(value)


def test_aria2c_gets_nothing_dangerous() -> None:
    dangerous = re.compile(
        r"^(on-|rpc-|enable-rpc|dir$|out$|gid$|log|conf-path|input-file|daemon|stop|save-|load-|netrc|dht-|listen-port"
        r"|index-out|max-overall|max-concurrent|interface|.*-path$|.*certificate$|.*private-key|continue|allow-overwrite"
        r"|.*proxy|.*-passwd|header)"
    )
    assert [name for name, option in OPTIONS.items() if option.handling is ARIA2 and dangerous.match(name)] == []


def test_defaults_are_normalized() -> None:
    assert all(one.value.normalize(one.default) == one.default for one in OPTIONS.values() if one.default)


def test_every_refusal_has_its_reason() -> None:
    for name, option in OPTIONS.items():
        if option.reason or option.handling is REFUSED or option.scope in (GLOBAL, PROCESS):
            assert to_text(option.reason).endswith("."), name


@pytest.mark.parametrize(
    ("link", "expanded"),
    [("{a,b}/[08-10:2]", "a/08 a/10 b/08 b/10"), ("a/[9-10]", "a/9 a/10"), ("[::1]/[az-ba]", "[::1]/az [::1]/ba")],
)
def test_parameters_become_mirrors(link: str, expanded: str) -> None:
    spec = validate_task(urls=[f"http://{link}"], options={"parameterized-uri": True})
    assert spec.urls == tuple(f"http://{one}" for one in expanded.split())


@pytest.mark.parametrize("path", ["[0-999999999]", "{a,b}" * 60, "{a}" * 1_000], ids=len)
def test_too_many_parameters_are_refused(path: str) -> None:
    with pytest.raises(InvalidInput):
        validate_task(urls=[f"http://a/{path}"], options={"parameterized-uri": True})
