"""Recognize links that lead to a folder or a model, and turn `s3://` and `hf://` links into web addresses."""

import re
from urllib.parse import quote

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.hub_links import SOURCE, is_hub_folder, is_hub_link, to_address
from ariacluster.domain.pasted_links import with_scheme
from ariacluster.domain.url_parser import has_token, split

_S3 = re.compile(r"(?i:s3)://([A-Za-z0-9][\w.-]{1,254})(?:/(.*))?", re.ASCII | re.DOTALL)

_SORTING = re.compile(r"(?:(?:C|O|sort|order|layout)=\w++[;&]?)*+")
"""Matches a query that only sorts an index page of Apache or Caddy, as in a link that is copied from a browser."""

SHARE = re.compile(r"\A(.{0,500}?)(?:/index\.php)?/s/([\w-]+)/?")
"""Matches the path of a Nextcloud share. Its groups are the path of the installation and the share's token."""


def resolve(link: str, hub: str) -> tuple[str, str]:
    """Return a folder's address on its server, and the kind of server, such as `s3`; empty if the link doesn't tell it.

    `hub` is the address of Hugging Face or a hub mirror. Raises `InvalidInput`.
    """
    if split(link).scheme == "s3":
        return _s3_address(link), "s3"
    if is_hub_link(link, hub):
        return to_address(link, hub), SOURCE
    return with_scheme(link), ""


def _s3_address(link: str) -> str:
    """Return the HTTPS address for `s3://BUCKET/PREFIX`. As in Amazon's tools, the given prefix is not percent-encoded."""
    if not (found := _S3.fullmatch(link)):
        raise InvalidInput("input.expected", expected="s3://BUCKET/PREFIX", field="url")
    bucket, prefix = found.groups("")
    # A bucket with dots or upper case goes into the path: Amazon's certificate doesn't cover a host name with further dots, and
    # host names have no upper case.
    is_host = "." not in bucket and bucket == bucket.lower()
    server = f"{bucket}.s3.amazonaws.com" if is_host else f"s3.amazonaws.com/{bucket}"
    return f"https://{server}/{quote(prefix, errors='replace')}".rstrip("/") + "/"


def is_folder(link: str, hub: str = "") -> bool:
    """Return whether the link can only be meant as a folder or model."""
    return split(link).scheme == "s3" or is_hub_folder(link, hub)


def may_be_folder(link: str) -> bool:
    """Return whether it is worth asking the server if the link is a folder."""
    url = split(with_scheme(link))
    if url.scheme in ("http", "https") and SHARE.fullmatch(url.path):
        return True  # The node asks the share's WebDAV address, so it can't use up a link that works only once.
    # Links with a token are not probed: they may work only once, and some servers count any request as that use.
    is_harmless = url.scheme in ("ftp", "sftp") or (_SORTING.fullmatch(url.query) and not has_token(url.path))
    return is_folder(link) or bool(url.host and url.path[-1:] in ("", "/") and is_harmless)
