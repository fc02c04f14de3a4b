"""Watch or disturb the system calls with which a node changes its disk."""

import errno
import functools
import os
from collections.abc import Callable
from typing import Any, Literal

import pytest

from ariacluster.host.posix import files

MOVES = ("rename_new", "link", "rename", "replace")
"""The calls that give a file a new name."""

Way = Literal["rename", "link", "placeholder"]


def wrap_call(patch: pytest.MonkeyPatch, name: str, wrapper: Callable[..., Any]) -> None:
    """Replace `rename_new` or a function of `os`. `wrapper` gets the real function, followed by the arguments."""
    module = files if name == "rename_new" else os
    patch.setattr(module, name, functools.partial(wrapper, getattr(module, name)))


def refuse(error_number: int) -> Callable[..., None]:
    """Return a function that takes any arguments, and fails with this `errno`."""

    def call(*_arguments: object, **_options: object) -> None:
        raise OSError(error_number, os.strerror(error_number))

    return call


def publish_by(patch: pytest.MonkeyPatch, way: Way) -> None:
    """Imitate a disk on which a file claims its name by a "rename" (ext4), a "link" (NFS) or a "placeholder" (some shares)."""
    if way != "rename":
        wrap_call(patch, "rename_new", refuse(errno.EINVAL))
    if way == "placeholder":
        wrap_call(patch, "link", refuse(errno.EPERM))
