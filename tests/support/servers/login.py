"""A data archive that sends its visitors to a login server on another host, and back."""

from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from aiohttp import web

from tests.support.servers.serving import port_of, served

USER, PASSWORD = "ada", "pässword:1"
AUTHORIZATION = "Basic " + b64encode(f"{USER}:{PASSWORD}".encode()).decode()


@dataclass
class Archive:
    """`url` leads to the file, without a login while it `is_open`. `logins`: each `Authorization` that `login_host` has got."""

    url: str = ""
    login_host: str = ""
    is_open: bool = False
    logins: list[str] = field(default_factory=list)


@asynccontextmanager
async def archive_of(file_url: str) -> AsyncIterator[Archive]:
    archive = Archive()

    async def get_file(request: web.Request) -> web.Response:
        raise web.HTTPFound(file_url if archive.is_open or "code" in request.query else f"http://{archive.login_host}/")

    async def log_in(request: web.Request) -> web.Response:
        archive.logins += request.headers.getall("Authorization", [])
        if request.headers.get("Authorization") != AUTHORIZATION:
            raise web.HTTPUnauthorized(headers={"WWW-Authenticate": 'Basic realm="archive"'})
        raise web.HTTPFound(f"{archive.url}?code=1")

    files, login = web.Application(), web.Application()
    files.router.add_get("/data.nc", get_file)
    login.router.add_get("/", log_in)
    async with served(files) as first, served(login, "127.0.0.2") as second:
        archive.url, archive.login_host = f"http://127.0.0.1:{port_of(first)}/data.nc", f"127.0.0.2:{port_of(second)}"
        yield archive
