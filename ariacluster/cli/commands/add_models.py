"""The part of `add` for Hugging Face: which links become groups, and which get the user's token."""

import os
import re
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from msgspec.structs import replace

from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import Forbidden, InvalidInput
from ariacluster.domain.hub_links import HubFolder, is_file_link, is_hub_link, parse_link, with_part
from ariacluster.domain.task_validation import is_document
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
    """The mirror whose links the node recognizes: the user's, or else the cluster's."""
    _files: dict[str, HubFolder] = field(default_factory=dict)
    """The links that name one file."""
    _files_per_repository: Counter[str] = field(default_factory=Counter)

    async def read(self, client: NodeClient, links: list[str]) -> None:
        """Take note of all links of the command. Call it before `is_group` and `as_file`."""
        if self._names_a_cluster and await client.hub(self.mirror) != self.mirror.strip().rstrip("/"):
            self.mirror = ""  # The user has set it for other programs, and it leads to this very cluster.
        self._hub = self.mirror
        if not self._hub and any(map(_may_be_on_mirror, links)):
            with suppress(Forbidden):
                self._hub = (await client.settings()).hf_endpoint
        for link in links:
            if is_file_link(link, self._hub):
                with suppress(InvalidInput):  # The node will report it.
                    self._files[link] = parse_link(link, self._hub)
        whole_files = {(file.id, with_part(file.path, "*")) for file in self._files.values()}
        self._files_per_repository.update(repository for repository, _ in whole_files)

    def is_group(self, link: str, task: TaskCreate) -> bool:
        """Return whether the link leads to the hub, and is not meant as an ordinary download of one file."""
        if not (file := self._files.get(link)):
            return is_hub_link(link, self._hub)
        # Each group gets a folder of its own, but programs need the files of one model side by side.
        has_siblings = self._files_per_repository[file.id] > 1
        return not (task.out or task.checksum or has_siblings or is_document(link))

    def as_file(self, link: str, task: TaskCreate) -> TaskCreate:
        """Return an ordinary download, with the token if it is a file on the hub."""
        if link not in self._files:
            return task
        if self.mirror:  # The token is meant for this server.
            task = replace(task, url=self._files[link].link("resolve"), urls=None)
        return self.with_token(link, task)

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


def _may_be_on_mirror(link: str) -> bool:
    """Return whether it is worth asking for the cluster's mirror: the link has room for `/ORG/NAME` on another server."""
    url = split(link)
    return url.scheme in ("http", "https", "") and url.path.count("/") >= 2 and not is_hub_link(link)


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
