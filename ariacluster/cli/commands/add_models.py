"""The part of `add` for Hugging Face: which links lead there, and which get the user's token."""

import os
import re
from dataclasses import dataclass
from pathlib import Path

from msgspec.structs import replace

from ariacluster.client.client import NodeClient
from ariacluster.domain.hub_links import is_hub_link, may_be_hub_file
from ariacluster.domain.url_parser import split
from ariacluster.protocol.requests import TaskCreate
from ariacluster.protocol.routes import HUB_MIRROR

_CLUSTER_TOKEN = re.compile(r"[0-9a-f]{64}")
"""Matches an API token of this cluster. The tokens of Hugging Face look different: they begin with `hf_`."""


@dataclass(kw_only=True)
class HubLinks:
    """Recognizes the links of one `add` command that lead to Hugging Face or a hub mirror, and chooses the token for each."""

    hub_mirror: str
    """The mirror of Hugging Face that the user has named with `--hf-endpoint` or `$HF_ENDPOINT`; empty if none."""
    token: str
    """The token that the user has given with `--hf-token`."""
    saved_token: str = ""
    """The token that `hf auth login` has saved. It stays empty if the node is not trusted with it."""
    _hub: str = ""
    """The server that the node asks for models, and whose links it recognizes."""

    async def read(self, client: NodeClient, links: list[str]) -> None:
        """Ask the node which Hugging Face server it uses, if any of the links may lead there. Call this first."""
        self._hub = self.hub_mirror
        if any(map(_may_be_on_hub, links)):
            self._hub = await client.hub(self.hub_mirror)
            if self._hub != self.hub_mirror.strip().rstrip("/"):
                # The node has ignored the user's hub mirror, because that address is this cluster itself. The user has set
                # `$HF_ENDPOINT` for other programs.
                self.hub_mirror = ""

    def is_on_hub(self, link: str) -> bool:
        """Return whether the link leads to Hugging Face, or to the hub mirror that the node uses."""
        return is_hub_link(link, self._hub)

    def may_be_file(self, link: str) -> bool:
        """Return whether the link may name one file on the hub."""
        return may_be_hub_file(link, self._hub)

    def token_for(self, link: str, task: TaskCreate) -> str:
        """Return the Hugging Face token to send with this link, or an empty string.

        A task with its own `Authorization` header gets none. A hub mirror that only the cluster has chosen gets the token of
        `--hf-token`, never one from the environment or from `hf auth login`.
        """
        if any(line.lower().startswith("authorization:") for line in task.headers):
            return ""
        if is_hub_link(link, self.hub_mirror):
            return self.given_token or self._unless_for_cluster(self.saved_token)
        return self.token if is_hub_link(link, self._hub) else ""

    def with_token(self, link: str, task: TaskCreate) -> TaskCreate:
        """Return the request with an `Authorization` header, if `token_for` has a token for the link."""
        token = self.token_for(link, task)
        return replace(task, headers=[*task.headers, f"Authorization: Bearer {token}"]) if token else task

    @property
    def given_token(self) -> str:
        """The token from `--hf-token`, or else from `$HF_TOKEN`; empty if there is none."""
        token = os.environ.get("HF_TOKEN") or os.environ.get("HUGGING_FACE_HUB_TOKEN", "")
        return self.token.strip() or self._unless_for_cluster(token.strip())

    @property
    def _names_a_cluster(self) -> bool:
        """Whether the hub mirror that the user has named is the Hugging Face mirror of an Aria Cluster."""
        return split(self.hub_mirror.strip().rstrip("/")).path == HUB_MIRROR

    def _unless_for_cluster(self, token: str) -> str:
        """Return the token, or an empty string if it is a cluster's token that would go to another server.

        Users of a cluster's hub mirror keep its token where `hf` looks for its own. No other server may get it.
        """
        return "" if _CLUSTER_TOKEN.fullmatch(token) and not self._names_a_cluster else token


def _may_be_on_hub(link: str) -> bool:
    """Return whether the link leads to Hugging Face, or may lead to a hub mirror because its path is as long as `/ORG/NAME`."""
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
        return Path(os.path.expandvars(os.path.expanduser(path))).read_text("utf-8").strip()
    except OSError, UnicodeDecodeError:
        return ""
