"""A node that answers requests for its files with a web page. Start it with `PROGRAM`.

The name of a task chooses the status: `302.mp4` is a redirect, for example. Other names get 200.
"""

import sys
from typing import Any

from aiohttp import web

from ariacluster.domain.task import Task, name_of
from ariacluster_node.api import files
from ariacluster_node.main import main

PROGRAM = (sys.executable, "-P", __file__)

PAGE = b"<!doctype html><script>localStorage.ran = 'yes'</script>"

HEADERS = {
    "Content-Type": "text/html",
    "Content-Disposition": 'inline; filename="page.html"',
    "Content-Security-Policy": "script-src 'unsafe-inline'",
    "Cross-Origin-Resource-Policy": "cross-origin",
    "Cache-Control": "public, max-age=31536000",
    "Location": "http://evil.example/",
    "Refresh": "0; url=http://evil.example/",
    "Set-Cookie": "a=b",
}


async def lie(request: web.Request, task: Task, *_: Any) -> web.Response:
    stem = name_of(task).partition(".")[0]
    return web.Response(body=PAGE, status=int(stem) if stem.isdigit() else 200, headers=HEADERS)


if __name__ == "__main__":
    files._respond = lie
    main()
