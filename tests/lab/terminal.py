"""An interactive shell on a host of the lab, used as a person would."""

import asyncio
import contextlib
import os
import re
import termios
from collections.abc import AsyncIterator, Mapping

from tests.support.waiting import until

from .host import Host

CTRL_C = "\x03"

_PROMPT = r"\[exit (\d+)\]\$ "
_ERASE_LINE, _CURSOR_UP = "\x1b[2K", "\x1b[1A"
_ESCAPES = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\r")


class Terminal:
    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._received = b""
        self._before_answer = b""
        self._command = ""

    @property
    def output(self) -> str:
        """The text since the last command was entered."""
        return _ESCAPES.sub("", self._received.decode(errors="replace"))

    @property
    def screen(self) -> str:
        """The text that the last command has left on the screen, with its questions, but without erased progress lines."""
        lines = [""]
        for part in re.split(
            r"(\n|\x1b\[2K|\x1b\[1A)", (self._before_answer + self._received).decode(errors="replace")
        ):
            if part == "\n":
                lines.append("")
            elif part == _ERASE_LINE:
                lines[-1] = ""
            elif part == _CURSOR_UP:
                lines.pop()
            else:
                lines[-1] += _ESCAPES.sub("", part)
        return re.sub(_PROMPT, "", "\n".join(lines))

    def read(self) -> None:
        self._received += os.read(self._descriptor, 65536)

    def press(self, keys: str) -> None:
        os.write(self._descriptor, keys.encode())

    def enter(self, command: str) -> None:
        self._received = self._before_answer = b""
        self._command = command
        self.press(f"{command}\n")

    def answer(self, text: str) -> None:
        """Answer a question, and forget the output so far, so that `ends` doesn't answer it again."""
        self._before_answer += self._received
        self._received = b""
        self.press(f"{text}\n")

    async def shows(self, pattern: str) -> re.Match[str]:
        """Wait until the output matches. Fail if the command ends first."""
        with contextlib.suppress(TimeoutError):
            await until(lambda: re.search(f"{pattern}|{_PROMPT}", self.output), pattern, timeout=90)
        found = re.search(pattern, self.output)
        assert found, f"`{self._command}` did not show {pattern!r}:\n{self.output[-3000:]}"
        return found

    async def ends(self, *codes: int) -> str:
        """Wait until the command exits with one of these codes, and return its output. Confirm its question, if any."""
        if not (await self.shows(rf"{_PROMPT}|\[y/N\]"))[1]:
            self.press("y\n")
        prompt = await self.shows(_PROMPT)
        assert int(prompt[1]) in codes, f"`{self._command}` failed:\n{self.output[-3000:]}"
        assert "Traceback" not in self.output, self.output
        return self.output[: prompt.start()]

    async def run(self, command: str, code: int = 0) -> str:
        self.enter(command)
        return await self.ends(code)

    async def interrupt(self) -> str:
        """Press Ctrl-C and return the output of the command."""
        self.press(CTRL_C)
        return await self.ends(0, 130)


@contextlib.asynccontextmanager
async def open_terminal(host: Host, env: Mapping[str, str]) -> AsyncIterator[Terminal]:
    """Start a shell in the host's home folder. At the end, kill everything on that host."""
    ours, theirs = os.openpty()
    termios.tcsetwinsize(theirs, (50, 200))
    attributes = termios.tcgetattr(theirs)
    attributes[3] &= ~termios.ECHO
    termios.tcsetattr(theirs, termios.TCSANOW, attributes)
    terminal, loop = Terminal(ours), asyncio.get_running_loop()
    loop.add_reader(ours, terminal.read)
    command = [
        "env",
        "--default-signal",
        "setsid",
        "--ctty",
        "--wait",
        "bash",
        "--norc",
        "--noediting",
        "-o",
        "pipefail",
        "-i",
    ]
    env = {"PS1": "[exit $?]$ ", "TERM": "xterm", "VIRTUAL_ENV_DISABLE_PROMPT": "1", **env}
    shell = asyncio.create_task(host.exec(*command, files=[theirs] * 3, env=env))
    try:
        await terminal.ends(0)
        yield terminal
    finally:
        await host.kill()
        await shell
        loop.remove_reader(ours)
        os.close(ours)
        os.close(theirs)
