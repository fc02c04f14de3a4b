"""One folder, as the many kinds of web servers and scripts show it. Each site serves `FILES` below `/pub/`."""

from collections.abc import Callable
from urllib.parse import quote, unquote

from tests.support.servers.scripted import Request, Response, Script, redirect

FILES = {path: f"content of {path}".encode() for path in ("a.bin", "b c.txt", "sub/d.bin", "sub/v1.2/é.bin", "x.d/e")}

HTML = {"Content-Type": "text/html"}

Link = Callable[[str, bool], str]
"""Gets the encoded path of an entry below `/pub/`, and whether it is a folder. Returns the link to it."""


def page(*links: str, head: str = "<title>Index of /pub/</title>") -> Response:
    anchors = "".join(f'<a href="{link}">x</a>\n' for link in links)
    return Response(200, HTML, f"<html><head>{head}</head><body>{anchors}</body></html>".encode())


def children(folder: str) -> dict[str, bool]:
    """Return the paths in a folder, and whether each is a folder."""
    prefix = folder and f"{folder}/"
    below = (path.removeprefix(prefix).partition("/") for path in FILES if path.startswith(prefix))
    return {prefix + name: bool(slash) for name, slash, _ in below}


def path_of(request: Request) -> str:
    return unquote(request.path)[len("/pub/") :].strip("/")


def relative(path: str, is_folder: bool) -> str:
    return path.rpartition("/")[2] + "/" * is_folder


def show(path: str, link: Link = relative, *extra: str, head: str = "<title>Files</title>") -> Response:
    """Return the file or the index page at a path."""
    if path in FILES:
        return Response(200, {"Content-Type": "application/octet-stream"}, FILES[path])
    links = [link(quote(child), is_folder) for child, is_folder in children(path).items()]
    return page(*links, *extra, head=head) if links else Response(404)


def plain(request: Request) -> Response:
    return show(path_of(request), relative, "../", head="<title>Index of /pub/</title>")


def sorted_links(request: Request) -> Response:
    """nginx's fancyindex passes the order on to subfolders."""
    return show(
        path_of(request), lambda path, is_folder: relative(path, is_folder) + "?C=N&amp;O=A" * is_folder, "?C=S&amp;O=D"
    )


def without_slashes(request: Request) -> Response:
    if path_of(request) not in FILES and not request.path.endswith("/"):
        return redirect(f"{request.path}/", 301)
    return show(path_of(request), lambda path, _: relative(path, False))


def without_slashes_or_head(request: Request) -> Response:
    return without_slashes(request) if request.method == "GET" else Response(501)


def with_a_body_for_head(request: Request) -> Response:
    """mini_httpd sends the text of its redirect to any request."""
    response = without_slashes(request)
    if response.status != 301:
        return response
    return Response(
        head=f"HTTP/1.1 302 Found\r\nLocation: {request.path}/\r\nConnection: close\r\n\r\n<html>Moved\n\n".encode()
    )


def without_slashes_or_redirects(request: Request) -> Response:
    return show(path_of(request), lambda path, _: f"/pub/{path}", head="<title>Index of /pub</title>")


def keys(request: Request) -> Response:
    """As copyparty has them."""
    if path_of(request) in FILES and request.query.get("k") != "Ab12":
        return Response(403)
    return show(path_of(request), lambda path, is_folder: relative(path, is_folder) + "?k=Ab12" * (not is_folder))


def iis(request: Request) -> Response:
    return show(path_of(request), lambda path, is_folder: f"/Pub/{path}{'/' * is_folder}", "/")


def absolute_links(request: Request) -> Response:
    start = f"http://{request.headers['Host']}/pub/"
    return show(path_of(request), lambda path, is_folder: start + path + "/" * is_folder, start, "/pub/sub/")


def base_element(request: Request) -> Response:
    return show(path_of(request), lambda path, is_folder: path + "/" * is_folder, head='<base href="/pub/">')


def one_page_for_all(request: Request) -> Response:
    return show(path_of(request)) if path_of(request) else page(*map(quote, FILES), head="")


def directory_lister(request: Request) -> Response:
    def link(path: str, is_folder: bool) -> str:
        return f"?dir={path}" if is_folder else path

    return show(path_of(request) or request.query.get("dir", ""), link, "?dir=", ".")


def script_for_files(request: Request) -> Response:
    def link(path: str, is_folder: bool) -> str:
        return f"index.php?dir={path.replace('/', '%2F')}" if is_folder else f"download.php?file={path}"

    return show(request.query.get("file") or request.query.get("dir", ""), link, "index.php?sort=size", "index.php")


def script_with_one_field(request: Request) -> Response:
    return show(request.query.get("path", "").strip("/"), lambda path, _: f"?path=/{path}", "?path=/")


def file_manager(request: Request) -> Response:
    def link(path: str, is_folder: bool) -> str:
        folder, _, name = path.rpartition("/")
        return f"?p={path}" if is_folder else f"?p={folder}&amp;dl={name}"

    return show(f"{request.query.get('p', '')}/{request.query.get('dl', '')}".strip("/"), link)


def numbered_files(request: Request) -> Response:
    paths = list(FILES)
    if "id" not in request.query:
        return show(
            path_of(request),
            lambda path, is_folder: relative(path, True) if is_folder else f"get.php?id={paths.index(unquote(path))}",
        )
    path = paths[int(request.query["id"])]
    name = quote(path.rpartition("/")[2])
    return Response(200, {"Content-Disposition": f"attachment; filename*=UTF-8''{name}"}, FILES[path])


def paginated(request: Request) -> Response:
    if not (found := list(children(path_of(request)).items())):
        return show(path_of(request))
    path, is_folder = found[int(request.query.get("page", 0))]
    return page(relative(quote(path), is_folder), *(f"?page={number}" for number in range(len(found))))


def behind_login(request: Request) -> Response:
    if request.path == "/pub/login":
        return redirect(request.query["next"], cookie="session=1; Path=/")
    if "session=1" not in request.cookies:
        return redirect(f"/pub/login?next={quote(request.target)}")
    return plain(request)


SITES: dict[str, Script] = {
    script.__name__: script
    for script in (
        plain, sorted_links, without_slashes, without_slashes_or_head, without_slashes_or_redirects, keys, iis,
        absolute_links, base_element, one_page_for_all, directory_lister, script_for_files, script_with_one_field,
        file_manager, numbered_files, paginated, with_a_body_for_head,
    )
}  # fmt: skip
