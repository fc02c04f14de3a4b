"""Read shell commands from the documentation, so that tests run them as they are written."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[3]


def commands_of(page: str) -> list[str]:
    """Return the commands in the `sh` blocks of a page, in order and without comments."""
    blocks = re.findall(r"```sh\n(.*?)```", (ROOT / page).read_text("utf-8"), re.DOTALL)
    lines = "".join(blocks).replace("\\\n", "").replace("|\n", "|").splitlines()
    return [command for line in lines if (command := re.sub(r"(^|\s)# .*", "", line).strip())]
