"""The part of `add` for Hugging Face: which links become groups, and which get the user's token."""

import os
import re
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from msgspec.structs import replace

from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.hub_links import is_file_link, is_hub_link, parse_link
from ariacluster.domain.task_validation import is_plain_file
from ariacluster.domain.url_parser import split
from ariacluster.protocol.requests import TaskCreate
from ariacluster.protocol.routes import HUB_MIRROR

_CLUSTER_TOKEN = re.compile(r"[0-9a-f]{64}")
"""The tokens of Hugging Face begin with `hf_`."""


@dataclass(kw_only=True)
class HubLinks:
    """The links of one command that lead to Hugging Face or a mirror."""

    mirror: str
    """The one that the user has named, if any."""
    token: str
    """From `--hf-token`."""
    saved_token: str = ""
    """From `hf auth login`. It stays empty unless the node may get it."""
    _hub: str = ""
    """The server that the node asks for models, and whose links it recognizes."""

    async def read(self, client: NodeClient, links: list[str]) -> None:
        """Ask the node for its hub if that matters for these links. Call it before the other methods."""
        self._hub = self.mirror
        if any(map(_may_be_on_hub, links)):
            self._hub = await client.hub(self.mirror)
            if self._hub != self.mirror.strip().rstrip("/"):
                self.mirror = ""  # The user has set it for other programs, and it leads to this very cluster.

    def is_on_hub(self, link: str) -> bool:
        return is_hub_link(link, self._hub)

    def is_plain_file(self, link: str, task: TaskCreate) -> bool:
        """Return whether the form of the link shows a file on the hub, and it is meant as an ordinary download."""
        return is_file_link(link, self._hub) and is_plain_file(link, task.out, task.checksum)

    def path_of(self, link: str) -> str:
        """Return the path in the repository. Raises `InvalidInput`."""
        return parse_link(link, self._hub).path

    def as_file(self, link: str, task: TaskCreate) -> TaskCreate:
        """Return an ordinary download, with the token if it is a file on the hub."""
        if not self.is_on_hub(link):
            return task
        task = self.with_token(link, task)
        # A token or login is only for the server that the user has named, which may not be the cluster's mirror.
        may_have_secrets = bool(task.headers or task.options)
        server = self.mirror if may_have_secrets and is_hub_link(link, self.mirror) else self._hub
        with suppress(InvalidInput):  # The node will report it.
            task = replace(task, url=parse_link(link, server).link("resolve"), urls=None)
        return task

    def token_for(self, link: str, task: TaskCreate) -> str:
        if any(line.lower().startswith("authorization:") for line in task.headers):
            return ""
        if is_hub_link(link, self.mirror):
            return self.given_token or self._unless_for_cluster(self.saved_token)
        return self.token if is_hub_link(link, self._hub) else ""

    def with_token(self, link: str, task: TaskCreate) -> TaskCreate:
        token = self.token_for(link, task)
        return replace(task, headers=[*task.headers, f"Authorization: Bearer {token}"]) if token else task

    @property
    def given_token(self) -> str:
        token = os.environ.get("HF_TOKEN") or os.environ.get("HUGGING_FACE_HUB_TOKEN", "")
        return self.token.strip() or self._unless_for_cluster(token.strip())

    @property
    def _names_a_cluster(self) -> bool:
        return split(self.mirror.strip().rstrip("/")).path == HUB_MIRROR

    def _unless_for_cluster(self, token: str) -> str:
        """Users of a locked cluster's mirror keep its token where `hf` looks for one. Only such a mirror may get it."""
        return "" if _CLUSTER_TOKEN.fullmatch(token) and not self._names_a_cluster else token


def _may_be_on_hub(link: str) -> bool:
    """Return whether the link leads to Hugging Face, or has room for a model's name on a mirror."""
    url = split(link)
    return is_hub_link(link) or (url.scheme in ("http", "https", "") and url.path.count("/") >= 2)


def read_saved_token() -> str:
    """Return the token of `hf auth login`; empty if there is none, or if the user has told `hf` not to send it."""
    if os.environ.get("HF_HUB_DISABLE_IMPLICIT_TOKEN", "").upper() in ("1", "ON", "YES", "TRUE"):
        return ""
    cache = os.environ.get("XDG_CACHE_HOME") or "~/.cache"
    home = os.environ.get("HF_HOME") or f"{cache}/huggingface"
    path = os.environ.get("HF_TOKEN_PATH") or f"{home}/token"
    try:
        return Path(os.path.expandvars(os.path.expanduser(path))).read_text().strip()
    except (OSError, UnicodeDecodeError):
        return ""
