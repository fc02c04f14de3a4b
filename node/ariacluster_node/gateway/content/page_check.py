"""Notice that the responses for a file bring something else, such as a web page, and remember what it is."""

from collections.abc import Mapping

from ariacluster.domain import error_codes
from ariacluster.domain.aria2_options import KEEP_PAGE
from ariacluster.domain.file_types import extension_of, is_binary
from ariacluster.domain.url_parser import split
from ariacluster_node.gateway import error_pages
from ariacluster_node.gateway.content import stand_ins
from ariacluster_node.gateway.content.file_spec import FileSpec
from ariacluster_node.gateway.content.response import Response
from ariacluster_node.gateway.error_pages import Obstacle, page_reason
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.versions import Version


class PageCheck:
    """Judges the content of one file: by the first bytes of each response, and by the whole page if it is HTML.

    `is_in_folder` says that a server has listed the file. The links of a named list come from the user instead.
    """

    def __init__(self, spec: FileSpec, options: Mapping[str, str], *, is_in_folder: bool) -> None:
        self.title = ""
        """The title of the page that the file seems to be; else empty."""
        self.obstacle: Obstacle | None = None
        """The kind of that page, if it is known."""
        self.is_index = False
        """Whether the file is a server's generated index of a folder."""
        self.is_left_to_checksum = False
        """Whether the file may be an error page, and has passed only because its checksum will tell."""
        self._spec, self._options, self._is_in_folder = spec, options, is_in_folder
        self._is_named_as_page = spec.listed is None and error_pages.names_page(spec.name)
        """Whether the user has chosen a name such as `page.html`, and so wants a page."""
        self._html_link = self._html_address = ""
        """The link that has sent HTML, if any, and the URL to which it has redirected."""

    @property
    def needs_whole_page(self) -> bool:
        """Whether the file is HTML that only `check_whole_page` can judge."""
        return bool(self._html_link)

    def check_start(
        self, link: str, name: str, response: Response, seen: Version, first: Version | None, *, is_named: bool
    ) -> None:
        """Raise `GatewayError` for an error page or placeholder, so that it doesn't count as a new version of the file.

        A new version would discard the partial file, which has the version `first`. For the first response to a task's own
        link, only set `title`: that is just a guess, so the download goes on. `is_named` says that the response gives a name.
        """
        if self._options.get(KEEP_PAGE) == "true":
            return
        self.is_index |= not is_named and error_pages.is_index(seen.media_type, response.head)
        size = first.size if first else self._spec.size
        is_page = error_pages.is_page(
            name, seen.media_type, seen.size, response.head, expected_size=size, is_named=is_named
        )
        begins_as_before = first and seen.head and seen.head == first.head
        if first and not begins_as_before:
            is_redirected = response.url != link
            is_placeholder = error_pages.is_placeholder(
                name, size, seen.media_type, seen.size, redirected=is_redirected
            )
            if is_placeholder or response.extent.size == 0 or (is_page and not 0 < seen.size == size):
                raise self._error(name, response, seen)
        elif not self._spec.has_checksum and self._seems_wrong(link, name, response, seen, is_page):
            if self._spec.in_metalink:
                # In a Metalink, an error page fails this mirror, because another mirror may have the real file.
                raise self._error(name, response, seen)
            self.title = self._quote(response, seen)
        is_html = error_pages.is_html(seen.media_type, response.head)
        if self._spec.has_checksum and not first:
            unverified = PageCheck(
                self._spec._replace(has_checksum=False), self._options, is_in_folder=self._is_in_folder
            )
            self.is_left_to_checksum |= is_html or unverified._seems_wrong(link, name, response, seen, is_page)
        if is_html and not self._is_known_file(link, name, response, seen, is_named=is_named):
            self._html_link, self._html_address = link, response.url

    def check_whole_page(self, data: bytes) -> None:
        """Judge a complete file that `needs_whole_page`, by its first `PAGE_BYTES`. This takes a while, so use a thread."""
        if not (page := error_pages.decode_page(data)):
            return
        obstacle = error_pages.find_obstacle(self._html_link, self._html_address, page)
        if not (obstacle or self._is_named_as_page or self.is_index):
            obstacle = stand_ins.find_stand_in(self._html_link, self._html_address, page)
        if obstacle:
            self.obstacle, self.title = obstacle, error_pages.summary_of(data, "text/html")

    def _is_known_file(self, link: str, name: str, response: Response, seen: Version, *, is_named: bool) -> bool:
        """Return whether an HTML response is the wanted file, whatever it says."""
        if self._spec.can_verify(seen.size):
            return True
        is_generated = seen.media_type in error_pages.HTML and (split(link).query or not seen.last_modified)
        if self._is_in_folder and not is_generated:
            return True
        # An error page may have a name, too, such as `download` or `error.html`. But no server sends it as an attachment.
        is_attached = response.headers.get("Content-Disposition", "").lower().startswith("attachment")
        has_fitting_name = bool(extension_of(name)) and not is_binary(split(link).path)
        return is_named and (is_attached or has_fitting_name)

    def _seems_wrong(self, link: str, name: str, response: Response, seen: Version, is_page: bool) -> bool:
        """Return whether the start of a response shows that it is not the file, and set `obstacle` if that is known.

        `is_page` is the guess by the file's name.
        """
        head, spec = response.head, self._spec
        if stand_ins.is_pointer(name, seen.size, head):
            # A listing can't vouch for a pointer, because it gives the size of that pointer.
            self.obstacle = Obstacle.POINTER
            return True
        if spec.can_verify(seen.size):
            return False
        is_short = response.extent.size == len(head) <= error_pages.MESSAGE_BYTES
        if is_short and self._is_from_script(name, seen):
            self.obstacle = stand_ins.find_failed_script(link, name, head, seen.media_type)
            if self.obstacle:
                return True
        has_html = seen.media_type in error_pages.HTML and (is_page or error_pages.begins_with_tag(head))
        if spec.listed:
            # A file in a folder may have any content, but a file server labels it as HTML only if its name says so.
            is_replaced = has_html and error_pages.replaces_listed(
                link, response.url, has_date=bool(seen.last_modified)
            )
            is_page = is_replaced or (is_page and is_binary(name) and not self._is_in_folder)
        elif spec.in_metalink:
            is_page |= has_html and not error_pages.names_page(name)
        is_markup = has_html or (bool(extension_of(name)) and error_pages.begins_with_tag(head))
        if error_pages.is_playlist(name, head):
            self.obstacle = Obstacle.STREAM
        elif not (is_markup or _is_stored_text(name, seen)):
            self.obstacle = stand_ins.find_note(link, name, seen.size, head, seen.media_type)
        return is_page or self.obstacle is not None

    def _is_from_script(self, name: str, seen: Version) -> bool:
        """Return whether a response seems to be made for this request. A file that the server stores may have any content."""
        has_wrong_type = seen.media_type in error_pages.HTML and is_binary(name)
        return has_wrong_type or not (self._is_in_folder or seen.last_modified or seen.strong_etag)

    def _error(self, name: str, response: Response, seen: Version) -> GatewayError:
        return GatewayError(error_codes.WEB_PAGE, page_reason(name, self._quote(response, seen), self.obstacle))

    def _quote(self, response: Response, seen: Version) -> str:
        """Return the words of a response that a message quotes. After its first line, a pointer has only a hash and a size."""
        head = response.head.partition(b"\n")[0] if self.obstacle is Obstacle.POINTER else response.head
        return error_pages.summary_of(head, seen.media_type)


def _is_stored_text(name: str, seen: Version) -> bool:
    """Return whether a response has a date, and the type of text that its name promises. Such a file may say anything."""
    extension = extension_of(name)
    has_that_type = seen.media_type.endswith("/javascript" if extension == "js" else f"/{extension}")
    return bool(seen.last_modified) and has_that_type and not is_binary(name)
