"""Links to repositories on Hugging Face and its mirrors. All forms become `HUB/[datasets/]ORG/NAME/tree/REVISION[/PATH]`."""

import re
from typing import NamedTuple
from urllib.parse import quote, unquote

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.url_parser import fields, split

SOURCE = "huggingface"

DEFAULT_HUB = "https://huggingface.co"

KINDS = "models|datasets|spaces|kernels"
"""The pattern for the kinds of repositories."""

_NAME = r"\w[\w.-]{0,95}+"
_KIND = rf"(?:(?P<kind>{KINDS})/)?+"
_ID = rf"{_KIND}(?P<id>{_NAME}(?:/{_NAME})?)"
"""The pattern for a repository: `[KIND/]ORG/NAME`. An old name such as `gpt2` has no organization."""

_REVISION = r"(?P<revision>refs/(?:pr|convert)/[^/:]++|[^/:]++)"
"""The pattern for a branch, tag or commit.

As in `huggingface_hub`, only `refs/pr/…` and `refs/convert/…` may have slashes that are not percent-encoded.
"""

_PATH = r"(?:/(?P<path>(?s:.*)))?"
_TAG = r":(?P<tag>\w[\w.-]{0,254}+)/?"
"""The pattern for a quantization such as `:Q4_K_M`, as llama.cpp and Ollama write it."""

_SHORT = re.compile(
    rf"(?i:(?:hf|huggingface)://(?:(?:hf|huggingface)\.co/)?+){_KIND}(?P<id>{_NAME}(?:/{_NAME}|(?!/.)))"
    rf"(?:@{_REVISION})?(?:{_TAG}|{_PATH})",
    re.ASCII,
)
"""Matches `hf://[datasets/]ORG/NAME[@REVISION][/PATH | :QUANTIZATION]`."""

_PAGE = re.compile(
    rf"/{_ID}(?:/(?P<view>tree|commits?|blob|blame|raw|resolve)/{_REVISION}{_PATH}|{_TAG}|/viewer(?:/.*)?|/)?", re.ASCII
)
"""Matches the path of a repository's page on the hub's website, or of a folder or file in it."""

_IN_HUB = re.compile(rf"/{_ID}/(?:tree|resolve)/{_REVISION}{_PATH}", re.ASCII)
_ADDRESS = re.compile(rf"(?P<hub>https?://[^/]++.*?){_IN_HUB.pattern}", re.ASCII)
_FILE_VIEWS = ("blob", "blame", "raw", "resolve")

_SITE = re.compile(r"(?:https?://|(?:ssh://)?git@)?(?:www\.)?(?:huggingface|hf)\.co(?:/|:(?!\d+/))", re.IGNORECASE)
"""Matches the start of a link to Hugging Face itself. The scheme may be missing, and Git writes `git@hf.co:ORG/NAME`."""

_OTHER_PAGES = re.compile(
    r"/(?:api|avatars|blog|collections|docs|learn|organizations|papers|posts|settings|tasks)(?:/|\Z)"
    rf"|/(?:{KINDS})/?\Z"
)
"""Matches the paths on the hub's website that look like a repository, but are none."""

_PART = re.compile(
    r"(?<=-)\d{5}(?=-of-\d{5,6}\.(?:gguf|safetensors|bin)\Z)|(?<=\.gguf\.part)\d{1,5}(?=of\d+\Z)", re.IGNORECASE
)
"""Matches the part's number in the name of a split model file: `m-00002-of-00003.gguf` or `m.gguf.part2of3`."""


class HubFolder(NamedTuple):
    """A folder or file in a repository on Hugging Face or a hub mirror."""

    hub: str
    """The address of the server, such as `https://huggingface.co`."""
    kind: str
    """One of `KINDS`."""
    id: str
    """The repository's name, usually `ORG/NAME`."""
    revision: str
    """A branch, tag or commit, not percent-encoded."""
    path: str
    """The path in the repository, not percent-encoded; empty for the whole repository."""

    def link(self, view: str) -> str:
        """Return the address of the web page (`view` is `tree`) or of the content (`view` is `resolve`)."""
        needs_kind = self.kind != "models" or (view == "tree" and "/" not in self.id)
        return self._address(f"/{self.kind}" if needs_kind else "", view)

    def api_link(self, view: str) -> str:
        """Return the address in the hub's API, such as `HUB/api/models/ORG/NAME/tree/main` for the view `tree`."""
        return self._address(f"/api/{self.kind}", view)

    def distinct_name(self, name: str, other: HubFolder | None) -> str:
        """Return a longer name for the local folder, because another download already has `name`.

        `other` is the source of that download, if it is on a hub. The name gets the kind, revision or organization, whichever
        tells the two apart.
        """
        if other and other.id == self.id and other.kind != self.kind:
            return f"{self.kind}-{name}"
        if other and other.id == self.id and other.revision != self.revision:
            is_commit = re.fullmatch(r"[0-9a-f]{40}", self.revision)
            label = self.revision[:7] if is_commit else re.sub(r"[^\w.-]+", "-", self.revision)
            return f"{name}-{label}"
        return f"{self.id.rpartition('/')[0] or self.kind}-{name}"

    def _address(self, prefix: str, view: str) -> str:
        revision, path = quote(self.revision, "", errors="replace"), quote(self.path, errors="replace")
        return f"{self.hub}{prefix}/{self.id}/{view}/{revision}/{path}".removesuffix("/")


def normalize_hub(address: str) -> str:
    """Return the address of a hub as links have it: with its host in lower case, and without a slash at its end."""
    return re.sub(r"\A\w+://[^/@]*(?=/|\Z)", lambda server: server[0].lower(), address.strip().rstrip("/"))


def validate_hub(address: str, field: str) -> str:
    """Return the normalized address of a hub; empty stays empty. Raises `InvalidInput`."""
    address = normalize_hub(address)
    # An address with `USER:PASSWORD@` is refused, because the setting is shown to users unredacted.
    if address and not (re.fullmatch(r"https?://[^\s@?#]+", address) and split(address).host):
        raise InvalidInput("input.expected", expected="https://HOST[/PATH]", field=field)
    return address


def is_hub_link(link: str, hub: str = "") -> bool:
    """Return whether the link begins with `hf://`, or names a repository or its files on Hugging Face or on `hub`."""
    return split(link).scheme in ("hf", "huggingface") or _match_page(link, hub) is not None


def is_hub_folder(link: str, hub: str = "") -> bool:
    """Return whether a link leads to a repository or folder on a hub, and can't be meant as a single file or page."""
    if not (page := _match_page(link, hub)):
        return is_hub_link(link)
    may_be_organization = "/" not in page["id"] and not page["view"]
    return not (may_be_organization or is_file_link(link, hub))


def is_file_link(link: str, hub: str = "") -> bool:
    """Return whether the link is the page or the content of one file on Hugging Face or on `hub`."""
    page = _match_page(link, hub)
    return bool(page and page["view"] in _FILE_VIEWS and page["path"])


def may_be_hub_file(link: str, hub: str = "") -> bool:
    """Return whether the link may name one file on a hub. Only the hub knows that for `hf://ORG/NAME/PATH`."""
    short = _SHORT.fullmatch(link)
    return bool(short and short["path"]) or is_file_link(link, hub)


def is_bare_name(text: str) -> bool:
    """Return whether the text looks like `ORG/NAME`, and not like `example.org/file`."""
    first, slash, _ = text.partition("/")
    return bool(slash and "." not in first and _SHORT.fullmatch(f"hf://{text}"))


def to_address(link: str, hub: str) -> str:
    """Return the `tree` address on `hub` for any form of hub link; with an empty `hub`, on Hugging Face itself.

    All parts of a split file get the address of the first part. Raises `InvalidInput`.
    """
    folder = parse_link(link, hub)
    first_part = _PART.sub(lambda number: "1".zfill(len(number[0])), folder.path)
    return folder._replace(path=first_part).link("tree")


def to_content_link(link: str, hub: str = "") -> str:
    """Return the link of the content for a file's page, on the same server. Other links stay. Raises `InvalidInput`."""
    page = _match_page(link, hub)
    if not (page and is_file_link(link, hub)) or (page["view"] == "resolve" and "://" in link):
        return link
    return parse_link(link, "" if _SITE.match(link) else hub).link("resolve")


def quantization_of(link: str, hub: str = "") -> str:
    """Return the tag of a link such as `hf://ORG/NAME:Q4_K_M`; empty if it has none."""
    found = _SHORT.fullmatch(link) or _match_page(link, hub)
    return (found and found["tag"]) or ""


def with_part(path: str, number: str) -> str:
    """Return the path of a split file with this text in place of the part's number. Other paths stay."""
    return _PART.sub(number, path)


def parse_link(link: str, hub: str) -> HubFolder:
    """Parse any link for which `is_hub_link` is true, and place the result on `hub`. Raises `InvalidInput`."""
    hub = validate_hub(hub, "hub") or DEFAULT_HUB
    return _folder(_SHORT.fullmatch(link) or _match_page(link, hub), hub)


def parse_address(address: str, hub: str = "") -> HubFolder:
    """Read a result of `to_address` or `HubFolder.link`. Raises `InvalidInput`, also if the address is not on `hub`.

    Give `hub` for the address of a file's content: `https://mirror/hf/gpt2/resolve/…` could also be the model `hf/gpt2`.
    """
    if hub:
        return _folder(_IN_HUB.fullmatch(address, len(hub)) if address.startswith(hub) else None, hub)
    found = _ADDRESS.fullmatch(address)
    return _folder(found, found["hub"] if found else "")


def _match_page(link: str, hub: str) -> re.Match[str] | None:
    """Match the path of a link to a repository's page on Hugging Face or on `hub`. Return None for any other link."""
    if site := _SITE.match(link):
        root = site[0]
    elif hub:
        root = f"{hub.rstrip('/')}/"
        root = root if link.startswith(root) else root.partition("://")[2]
    else:
        return None
    if not (root and link.startswith(root)):
        return None
    url = split(f"{DEFAULT_HUB}/{link.removeprefix(root)}")
    page = None if _OTHER_PAGES.match(url.path) else _PAGE.fullmatch(url.path)
    # A repository's page with `?show_file_info=PATH` shows that one file, so the link is read as a link to the file.
    if page and (shown := next(iter(fields(url.query, "show_file_info")), "")):
        repository = f"/{page['kind'] or 'models'}/{page['id']}"
        return _PAGE.fullmatch(f"{repository}/blob/{page['revision'] or 'main'}/{quote(shown, errors='replace')}")
    return page


def _folder(found: re.Match[str] | None, hub: str) -> HubFolder:
    """Return the folder that a matched link names. Raises `InvalidInput` without a match, or for `.` or `..` in it."""
    if found:
        revision, path = unquote(found["revision"] or "main"), unquote(found["path"] or "").strip("/")
        if {".", ".."}.isdisjoint([revision, *path.split("/")]):
            return HubFolder(hub, found["kind"] or "models", found["id"].removesuffix(".git"), revision, path)
    raise InvalidInput(
        "input.expected", expected="hf://[datasets/]ORG/NAME[@REVISION][/PATH | :QUANTIZATION]", field="url"
    )
