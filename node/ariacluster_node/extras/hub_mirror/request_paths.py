"""Tell what a request to the hub mirror asks for, and lead the links in the hub's answers back through the mirror.

Source: https://huggingface.co/docs/hub/api.
"""

import re
from collections.abc import Sequence
from enum import Enum, auto
from typing import Any, NamedTuple
from urllib.parse import quote, unquote

from ariacluster.domain.errors import AriaClusterError, Forbidden, NotFound
from ariacluster.domain.hub_links import KINDS, HubFolder, parse_address

STORED_VIEWS = frozenset({"", "revision", "refs", "tree", "paths-info", "raw"})
"""The views of a repository that the mirror can also answer from a stored commit. The empty one is its description."""

_CONTENT_VIEWS = STORED_VIEWS | {"commits", "treesize"}
"""The views that tell about a repository's files. Others may tell about an account, such as who has asked it for access."""

_API_PATH = re.compile(rf"/api/(?P<kind>{KINDS})(?:/(?P<rest>.+))?")
_SITE_PATH = re.compile(rf"(?P<repository>(?:/(?:{KINDS})(?=/))?+/[^/]+(?:/[^/]+)?)/(?P<view>resolve|raw)/(?P<rest>.+)")
_VIEW = re.compile(r"[a-z0-9-]*")

_CREDENTIAL_VIEW = re.compile(r"token|jwt|credential|secret")
_XET_TOKEN = re.compile(r"xet-\w+-token", re.IGNORECASE)
_XET_FIELD = re.compile(r"xet[A-Z]\w*")


class Subject(Enum):
    """The thing that a request asks about."""

    FILE = auto()
    """The content of a file. Only this comes from the cluster."""
    GIT_OBJECT = auto()
    """A file as Git has it, which for a large file is only a pointer."""
    METADATA = auto()
    """Facts about one repository, or a list of repositories."""
    ACCOUNT = auto()
    """The account to which the client's token belongs."""


class HubRoute(NamedTuple):
    """A request that only reads."""

    subject: Subject
    path: str
    """The path to request at the hub, percent-encoded."""
    name: HubFolder | None = None
    """The repository, with the revision and path of a file or of one of the `STORED_VIEWS`."""
    view: str = ""
    """The segment after the repository's name, such as `tree`."""

    @property
    def takes_token(self) -> bool:
        """Whether a token may go with the request.

        The hub may read `/ORG/paths-info/discussions` as a write to the repository `ORG/paths-info`. Names without an
        organization are old and public, or redirect to a full name, so they need no token.
        """
        return self.name is None or "/" in self.name.id

    @property
    def takes_hf_token(self) -> bool:
        """Whether the answer is only about a repository's files, so that the setting `hf_token` may go with the request."""
        # Programs call `auth-check` before a download. With a further segment, it asks about the right to write.
        is_read_check = self.view == "auth-check" and self.path.endswith("/auth-check")
        return self.name is not None and (self.view in _CONTENT_VIEWS or is_read_check)


def parse_route(method: str, path: str, hub: str) -> HubRoute:
    """Return the route of a request. `path` is percent-encoded, and relative to `hub`.

    Raises `Forbidden` for a request that writes or gets a credential, `NotFound` for another one that the mirror doesn't
    pass on, and `InvalidInput` for an invalid name.
    """
    # The path is encoded again, so that the hub gets exactly the segments that were checked here.
    segments = [unquote(segment) for segment in path.split("/") if segment]
    if not {".", ".."}.isdisjoint(re.split(r"[/\\]", "/".join(segments))):
        raise NotFound("hub_mirror.unsupported")
    route = _route_of("".join(f"/{quote(segment, safe='')}" for segment in segments), hub)
    only_reads = method in ("GET", "HEAD") or (method, route.view) == ("POST", "paths-info")
    if not only_reads:
        raise Forbidden("hub_mirror.unsupported")
    return route


def _route_of(path: str, hub: str) -> HubRoute:
    if path == "/api/whoami-v2":
        return HubRoute(Subject.ACCOUNT, path)
    if api := _API_PATH.fullmatch(path):
        if not api["rest"]:
            return HubRoute(Subject.METADATA, path)
        return _repository_route(path, api["kind"], api["rest"].split("/"), hub)
    if not path.lower().startswith("/api/") and (site := _SITE_PATH.fullmatch(path)):
        name = parse_address(f"{hub}{site['repository']}/resolve/{site['rest']}", hub)
        if site["view"] == "resolve":
            return HubRoute(Subject.FILE, path, name)
        return HubRoute(Subject.GIT_OBJECT, path, name, "raw")
    raise NotFound("hub_mirror.unsupported")


def _repository_route(path: str, kind: str, segments: list[str], hub: str) -> HubRoute:
    """Return the route of a path in the API that goes on with these segments after `/api/KIND`."""
    name_length = 1 if _begins_with_old_name(segments) else 2
    repository = "/".join(segments[:name_length])
    view, *rest = segments[name_length:] or [""]
    if _CREDENTIAL_VIEW.search(view.lower()):
        raise Forbidden("hub_mirror.no_credentials")
    # Only the website has the view `raw`.
    if view == "raw" or not _VIEW.fullmatch(view):
        raise NotFound("hub_mirror.unsupported")
    revision_and_path = "/".join(rest) if rest and view in STORED_VIEWS else "main"
    name = parse_address(f"{hub}/{kind}/{repository}/tree/{revision_and_path}", hub)
    return HubRoute(Subject.METADATA, path, name, view)


def _begins_with_old_name(segments: list[str]) -> bool:
    """Return whether the segments after `/api/KIND` begin with a name that has no organization, such as `gpt2`."""
    _, second, third, *_ = *segments, "", ""
    if _XET_TOKEN.fullmatch(second):
        return True
    if not third:
        return second in ("", "refs")
    # A repository may be named like a view, as in `ORG/commits/tree/main`.
    return second in _CONTENT_VIEWS and third not in _CONTENT_VIEWS


def _led_back(link: str, hubs: Sequence[str], mirror: str) -> str:
    """Return a link to one of the `hubs` as a link to `mirror`. Links to web pages and to other servers stay as they are."""
    for hub in hubs:
        if link.startswith(f"{hub}/"):
            target = link.removeprefix(hub)
            try:
                parse_route("GET", target.partition("?")[0], hub)
            except AriaClusterError:
                return link
            return mirror + target
    return link


def for_client(value: Any, hubs: Sequence[str], mirror: str) -> Any:
    """Return a JSON value of the hub with its links led back, and without the fields of Xet.

    A client that sees those fields fetches files from the hub's own storage, past the mirror.
    """
    if isinstance(value, dict):
        return {key: for_client(item, hubs, mirror) for key, item in value.items() if not _XET_FIELD.fullmatch(key)}
    if isinstance(value, list):
        return [for_client(item, hubs, mirror) for item in value]
    return _led_back(value, hubs, mirror) if isinstance(value, str) else value
