"""Links to repositories on Hugging Face and its mirrors. All forms become `HUB/[datasets/]ORG/NAME/tree/REVISION[/PATH]`."""

import re
from typing import NamedTuple
from urllib.parse import quote, unquote

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.url_parser import split

SOURCE = "huggingface"

DEFAULT_HUB = "https://huggingface.co"

_KIND, _NAME = r"(?:(?P<kind>models|datasets|spaces)/)?+", r"\w[\w.-]{0,95}+"
_ID = rf"{_KIND}(?P<id>{_NAME}/{_NAME}|(?(kind){_NAME}(?=/tree/)|(?!)))"
"""An old name such as `gpt2` has no organization. It must follow its kind, or a mirror's path could be taken for one."""
_REVISION = r"(?P<revision>refs/(?:pr|convert)/[^/]++|[^/]++)"
"""As in `huggingface_hub`, the slashes of all other revisions must be encoded."""
_PATH = r"(?:/(?P<path>(?s:.*)))?"

_SHORT = re.compile(rf"(?i:hf)://{_KIND}(?P<id>{_NAME}(?:/{_NAME}|(?!/.)))(?:@{_REVISION})?{_PATH}", re.ASCII)
_PAGE = re.compile(rf"/{_ID}(?:/tree/{_REVISION}{_PATH}|/)?", re.ASCII)
_IN_HUB = rf"/{_KIND}(?P<id>{_NAME}(?:/{_NAME})?)/(?:tree|resolve)/{_REVISION}{_PATH}"

_SITE = re.compile(r"https?://(?:www\.)?(?:huggingface|hf)\.co(?=/)", re.IGNORECASE)
_OTHER_PAGES = re.compile(r"/(?:api|avatars|blog|collections|docs|learn|organizations|papers|posts|settings|tasks)/")


class HubFolder(NamedTuple):
    """A folder or file in a repository. `kind`: `models`, `datasets` or `spaces`. `revision` and `path` are not encoded."""

    hub: str
    kind: str
    id: str
    revision: str
    path: str

    def link(self, view: str) -> str:
        """Return the address of its page (`tree`) or content (`resolve`)."""
        needs_kind = self.kind != "models" or (view == "tree" and "/" not in self.id)
        return self._address(f"/{self.kind}" if needs_kind else "", view)

    def api_link(self, view: str) -> str:
        return self._address(f"/api/{self.kind}", view)

    def _address(self, prefix: str, view: str) -> str:
        revision, path = quote(self.revision, "", errors="replace"), quote(self.path, errors="replace")
        return f"{self.hub}{prefix}/{self.id}/{view}/{revision}/{path}".removesuffix("/")


def validate_hub(address: str, field: str) -> str:
    """Return the address of a hub without a slash at its end; empty stays empty. Raises `InvalidInput`."""
    address = address.strip().rstrip("/")
    # A login is refused, because settings are shown.
    if address and not (re.fullmatch(r"https?://[^\s@?#]+", address) and split(address).host):
        raise InvalidInput("input.expected", expected="https://HOST[/PATH]", field=field)
    return address


def is_hub_link(link: str, hub: str = "") -> bool:
    """Return whether the link begins with `hf://`, or is the page of a repository on Hugging Face or on `hub`."""
    return split(link).scheme == "hf" or _match_page(link, hub) is not None


def to_address(link: str, hub: str) -> str:
    """Return the address of such a link on `hub`, by default on Hugging Face itself. Raises `InvalidInput`."""
    hub = validate_hub(hub, "hub") or DEFAULT_HUB
    return _folder(_SHORT.fullmatch(link) or _match_page(link, hub), hub).link("tree")


def parse_address(address: str, hub: str = "") -> HubFolder:
    """Read a result of `to_address` or `HubFolder.link`. Raises `InvalidInput`, also if the address is not on `hub`.

    Give `hub` for the address of a file's content: `https://mirror/hf/gpt2/resolve/…` could also be the model `hf/gpt2`.
    """
    root = re.escape(hub) if hub else r"https?://[^/]++.*?"
    found = re.fullmatch(rf"(?P<hub>{root}){_IN_HUB}", address, re.ASCII)
    return _folder(found, found["hub"] if found else "")


def _match_page(link: str, hub: str) -> re.Match[str] | None:
    root = site[0] if (site := _SITE.match(link)) else hub.rstrip("/")
    if not (root and link.startswith(f"{root}/")):
        return None
    path = split(link.removeprefix(root)).path
    return None if _OTHER_PAGES.match(path) else _PAGE.fullmatch(path)


def _folder(found: re.Match[str] | None, hub: str) -> HubFolder:
    if found:
        revision, path = unquote(found["revision"] or "main"), unquote(found["path"] or "").strip("/")
        if {".", ".."}.isdisjoint([revision, *path.split("/")]):
            return HubFolder(hub, found["kind"] or "models", found["id"], revision, path)
    raise InvalidInput("input.expected", expected="hf://[datasets/]ORG/NAME[@REVISION][/PATH]", field="url")
