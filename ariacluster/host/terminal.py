"""The user's terminal and desktop: the standard streams, single keys, quoting for the shell, and the browser."""

import sys

if sys.platform == "win32":
    from ariacluster.host.windows.terminal import (
        find_opener,
        is_output_paused,
        is_terminal,
        prepare_streams,
        quote,
        reading_keys,
        watching_size,
        write_output,
    )
else:
    from ariacluster.host.posix.terminal import (
        find_opener,
        is_output_paused,
        is_terminal,
        prepare_streams,
        quote,
        reading_keys,
        watching_size,
        write_output,
    )

__all__ = [
    "find_opener",
    "is_output_paused",
    "is_terminal",
    "prepare_streams",
    "quote",
    "reading_keys",
    "watching_size",
    "write_output",
]
