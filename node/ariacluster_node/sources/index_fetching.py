"""Request the index page of a folder, and tell which kind of page the server has sent."""

from ariacluster_node.gateway import error_pages
from ariacluster_node.gateway.content.response import Response
from ariacluster_node.gateway.error_pages import find_obstacle
from ariacluster_node.gateway.response_headers import media_type_of
from ariacluster_node.sources.index_json import is_empty_list
from ariacluster_node.sources.page_requests import Page
from ariacluster_node.sources.walk import Walk

ACCEPT = {"Accept": "text/html, application/json;q=0.9, */*;q=0.1"}
"""The Accept header for an index page. If it mentions JSON at all, Caddy sends that, with exact sizes and dates."""


async def fetch_index(walk: Walk, url: str) -> Page:
    """Request a folder's page. The body is empty if the response is a file."""

    def wants(response: Response) -> bool:
        media_type = media_type_of(response.headers)
        return (
            media_type in error_pages.HTML
            or is_empty_list(response.head)
            or error_pages.is_index(media_type, response.head)
        )

    page = await walk.pages.fetch(url, ACCEPT, wants=wants)
    if page.body or media_type_of(page.headers) != "application/json":
        return page
    # Some servers send JSON in an unknown form if the request allows it, so ask again for HTML only.
    page.close()
    return await walk.pages.fetch(url, {"Accept": "text/html, */*;q=0.1"}, wants=wants)


def is_index(page: Page) -> bool:
    """Return whether a page clearly is the index of a folder."""
    return error_pages.is_index(media_type_of(page.headers), page.body)


def is_static_page(page: Page) -> bool:
    """Return whether a page seems to be a stored file such as index.html, and not generated for the request."""
    return "Last-Modified" in page.headers


def start_of(page: Page) -> str:
    """Return the beginning of a page as text."""
    return page.body[: error_pages.INDEX_BYTES].decode(errors="replace")


def title_of(page: Page) -> str:
    """Return the title of a page, or else its first sentence."""
    return error_pages.summary_of(page.body[: error_pages.INDEX_BYTES], "")


def has_obstacle(page: Page) -> bool:
    """Return whether a page asks for a login, a captcha or a consent."""
    return find_obstacle(page.url, page.url, start_of(page)) is not None
