"""Generates a log of thousands of unusual but valid tasks, with later events for each."""

from random import Random
from typing import Any

import msgspec

from ariacluster.domain import task_validation
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.member import Member
from ariacluster.domain.task import FailureKind, FileEntry, Result, Task, TaskState
from ariacluster.domain.task_spec import Document, TaskSpec, spec_hash
from ariacluster_node.state import log_codec
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Assign,
    Command,
    Complete,
    Edit,
    Fail,
    Move,
    Pause,
    Proposal,
    Register,
    Release,
    Relink,
    Resume,
    Retry,
    SetFileInfo,
    Start,
    Submit,
)
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.state_machine import apply

SIGNS = (
    *"aZ09-._~%:@[]!$&'()*+,;=/?#\\\"<>^`{|}",
    *("%2F", "%00", "%ff", "%C3%A9", "%zz", "::", "..", "e\u0301"),
    *"éß\u1e9e\u0130\u0131\u017f\u212a\u0663\uff11\u00b2\u2100\uff20\uff0f\u00a0\u2028\u3000\u200f\ufeff\ufffd",
    *"\u01c5\ufb00\u0378\u1c89\ua7cb\ua7d2\U00010d50\U0001fae8\U0001fae9\U000323b0",
)
"""Characters on which URL parsers and Unicode versions disagree, including new ones from Unicode 15, 16 and 17."""

SCHEMES = ("http", "https", "ftp", "sftp", "HTTP", "hTTps")
HOSTS = (
    "nas", "NAS.", "one.example", "[::1]", "[2001:DB8::1]", "[fe80::1%25eth0]", "1.2.3", "0x7f.1", "a..b", "h_o",
    "bücher.example",
)  # fmt: skip
PORTS = ("", "", "", ":80", ":8080", ":0", ":00443", ":65535", ":65536", ":\u0663", ":+80", ":8_0", ":")
LOGINS = ("", "", "me@", "me:pw@", "[::1]@", "a:b[c@", "a:b]@", "a:@", ":b@", "@", "a:b@c@", "a:p%40@")
ERRORS = ("status=429", "status=\u0664\u0662\u0669", "status: \uff14\uff10\uff14", "Timeout.", "")
KEY = b"k" * 32


class Odd:
    """Generates random user input, determined by `seed`."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.secrets = CredentialStore(lambda: KEY)

    def text(self, longest: int = 6) -> str:
        return "".join(self.rng.choices(SIGNS, k=self.rng.randrange(longest + 1)))

    def login(self) -> str:
        return f"{self.text(3)}:{self.text()}@" if self.rng.random() < 0.3 else self.rng.choice(LOGINS)

    def url(self) -> str:
        if self.rng.random() < 0.1:
            topic = self.rng.choice(
                ["urn:btih:" + "aB" * 20, "urn:btih:" + "a2" * 16, "urn:btih:" + "a" * 32, "urn:btih:x"]
            )
            return f"magnet:?dn={self.text()}&xt={topic}&tr={self.text()}&x%74=urn%3Abtih%3A{'0' * 40}"
        place = f"{self.login()}{self.rng.choice(HOSTS)}{self.rng.choice(PORTS)}"
        return f"{self.rng.choice(SCHEMES)}://{place}{self.rng.choice(['/', '?', '#', '/../'])}{self.text()}"

    def fields(self) -> dict[str, Any]:
        """Return the fields of a submit request."""
        few = self.rng.random() < 0.5
        fields: dict[str, Any] = {"urls": [self.url() for _ in range(1 if few else self.rng.randrange(1, 4))]}
        chances: dict[str, Any] = {
            "out": self.text,
            "dir": self.text,
            "headers": lambda: [f"X-{self.rng.randrange(9)}: {self.text()}", f"Cookie:{self.text()}"],
            "options": lambda: {
                "split": self.rng.choice(["3", "\u0663", "0", "99999999999999999999", "x", " 4"]),
                "http-passwd": self.text(),
                "all-proxy": f"{self.login()}{self.text()}",
            },
            "tags": lambda: {self.text(): self.text()},
            "prefer_tags": lambda: {self.text(): self.text()},
            "node": self.text,
            "checksum": lambda: "MD5=" + "aB" * 16,
            "priority": lambda: self.rng.choice(["low", "high", "urgent"]),
            "not_before": lambda: self.rng.choice([1, 10**12, 4 * 10**12]),
        }
        for name, draw in chances.items():
            if self.rng.random() < 0.2:
                fields[name] = draw()
        return fields

    def spec(self) -> TaskSpec | None:
        """Return a validated spec, or None if it is refused."""
        try:
            spec = self.secrets.encrypt(task_validation.validate_task(**self.fields()))
        except InvalidInput:
            return None
        if self.rng.random() < 0.05:
            document = Document(
                kind="metalink", digest="a" * 64, name=self.text() or "x", size=self.rng.randrange(10**12)
            )
            return msgspec.structs.replace(spec, urls=(document.link,), document=document)
        return spec

    def accepted(self) -> TaskSpec:
        while (spec := self.spec()) is None:
            pass
        return spec

    def event(self, row: Task) -> Command:
        """Return a possible next command for the task."""
        task, attempt = row.id, row.attempt
        match row.state:
            case TaskState.PENDING:
                choices: list[Command] = [
                    Assign(task, attempt + 1, self.rng.choice("ab"), self.text()),
                    SetFileInfo(task, self.rng.randrange(2**40), self.text()),
                ]
            case TaskState.QUEUED:
                choices = [
                    Start(task, attempt, self.rng.randrange(2**40)),
                    Move(task, attempt + 1, "b", self.text()),
                ]
            case TaskState.DOWNLOADING:
                result = Result(total_bytes=7, file_count=1, files=(FileEntry(f"{row.spec.dir}/{self.text()}", 7),))
                kind = self.rng.choice(list(FailureKind))
                choices = [
                    Complete(task, attempt, result),
                    Release(task, attempt, self.text(), 50),
                    Fail(
                        task,
                        attempt,
                        kind,
                        22,
                        self.rng.choice(ERRORS),
                        self.rng.random(),
                        self.rng.randrange(9**9),
                    ),
                ]
            case TaskState.PAUSED:
                choices = [Resume(task)]
            case _:
                choices = [Retry(task)]
        way = self.rng.random()
        if way > 0.2:
            return self.rng.choice([*choices, Pause(task)])
        new = self.accepted()
        if way > 0.1:
            return Relink(task, new.urls, new.headers)
        return Edit(task, msgspec.structs.replace(new, urls=row.spec.urls), spec_hash(row.spec), 5)


def log_of(tasks: int, *, events: int, seed: int) -> list[bytes]:
    """Return encoded proposals that submit the tasks, each followed by some `events`."""
    odd, state = Odd(seed), ClusterState()
    log: list[bytes] = []

    def propose(*commands: Command) -> None:
        proposal = Proposal(id=f"{len(log):x}", at=10**12 + 1000 * len(log), node="a", commands=commands)
        log.append(log_codec.encode_proposal(proposal))
        apply(state, proposal)

    propose(*(Register(Member(id=n, name=odd.text(), address="::1", port=1, raft_address="a:1")) for n in "ab"))
    for number in range(tasks):
        propose(Submit(f"{number:016x}", odd.accepted(), reject_duplicate=odd.rng.random() < 0.5))
        known = list(state.tasks)
        propose(*(odd.event(state.tasks[task_id]) for task_id in {odd.rng.choice(known) for _ in range(events)}))
    return log
