"""The users of Linux and macOS."""

import contextlib
import os
import pwd
import sys

assert sys.platform != "win32"


def user_ids(also: str) -> set[int]:
    """Return the id of this process's user, and that of the user with the name or id `also`, if there is one."""
    ids = {os.geteuid()}
    if also.isdecimal():
        ids.add(int(also))
    elif also:
        with contextlib.suppress(KeyError):
            ids.add(pwd.getpwnam(also).pw_uid)
    return ids
