"""The result of a check."""

from collections.abc import Iterable
from typing import Literal

import msgspec

State = Literal["ok", "warning", "problem", "skipped"]


class Finding(msgspec.Struct, frozen=True):
    """One result of a check, as the doctor prints it."""

    check: str
    """The name of the check, such as `ports`."""
    state: State
    message: str
    """The result of the check, in full sentences."""
    advice: str = ""
    """The steps that the user can take against the problem, in full sentences."""


def ok(check: str, message: str) -> Finding:
    """Return a finding that all is well."""
    return Finding(check, "ok", message)


def warning(check: str, message: str, advice: str) -> Finding:
    """Return a finding that something works worse than it could, or may fail soon."""
    return Finding(check, "warning", message, advice)


def problem(check: str, message: str, advice: str) -> Finding:
    """Return a finding that keeps the node or the cluster from working."""
    return Finding(check, "problem", message, advice)


def skipped(check: str, message: str) -> Finding:
    """Return a finding that says why a check did not run."""
    return Finding(check, "skipped", message)


def has_problem(findings: Iterable[Finding]) -> bool:
    """Return whether any finding is worse than a warning."""
    return any(finding.state == "problem" for finding in findings)


def join_names(names: Iterable[str]) -> str:
    """Join names as `a, b and c`, without duplicates. There must be at least one."""
    *first, last = dict.fromkeys(names)
    return f"{', '.join(first)} and {last}" if first else last
