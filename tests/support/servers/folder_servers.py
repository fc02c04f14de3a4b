"""Real servers that list a folder: with index pages, WebDAV or S3."""

import asyncio
import os
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.support import ports, processes
from tests.support.servers.nginx import PASSWORD, USER

_NGINX = """
daemon off; master_process off; pid nginx.pid; events {{}}
http {{
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    access_log off;
    server {{ listen {address}; root "{root}"; autoindex on; {extra} }}
}}
"""

_APACHE = """
ServerName localhost
Listen {address}
PidFile apache.pid
ErrorLog error.log
User #65534
Group #65534
DocumentRoot "{root}"
TypesConfig /dev/null
<Directory "{root}">
    Options Indexes FollowSymLinks
    {extra}
</Directory>
"""

_APACHE_MODULES = ("mpm_prefork", "authz_core", "mime", "dir", "autoindex", "dav", "dav_fs")

_VARIANTS = {
    "nginx-json": "autoindex_format json;",
    "nginx-rounded": "autoindex_exact_size off;",
    "apache-table": "IndexOptions FancyIndexing HTMLTable IconsAreLinks\nDefaultIcon /icon.gif",
    "apache-webdav": "Dav On",
}


@asynccontextmanager
async def folder_server(kind: str, root: Path, work: Path) -> AsyncIterator[str]:
    """Serve `root`, and yield its link without a slash. Skips the test if the program is missing.

    Apache gives up root's rights, so everybody must be able to read the folder.
    """
    port = ports.free_port()
    command = await asyncio.to_thread(_prepare, kind, root, work, port)
    env = {"XDG_DATA_HOME": str(work), "XDG_CONFIG_HOME": str(work), "XDG_CACHE_HOME": str(work)}
    async with processes.running(command, work, env=env, cwd=work) as server:
        await server.wait_until(lambda: ports.listens(port), f"{kind} answers")
        yield f"http://{f'{USER}:{PASSWORD}@' if kind == 'rclone-webdav' else ''}127.0.0.1:{port}"


def _prepare(kind: str, root: Path, work: Path, port: int) -> list[str | Path]:
    name, _, variant = kind.partition("-")
    address, config = f"127.0.0.1:{port}", work / "server.conf"
    values = {"address": address, "root": root, "extra": _VARIANTS.get(kind, "")}
    if name == "nginx":
        config.write_text(_NGINX.format(**values))
        return [find_program("nginx"), "-e", "stderr", "-p", work, "-c", config]
    if name == "apache":
        modules = (f"LoadModule {one}_module /usr/lib/apache2/modules/mod_{one}.so" for one in _APACHE_MODULES)
        config.write_text("\n".join([*modules, "StartServers 20", "MaxSpareServers 50", _APACHE.format(**values)]))
        return [find_program("apache2"), "-d", work, "-f", config, "-DFOREGROUND"]
    if name == "caddy":
        return [find_program("caddy"), "file-server", "--browse", "--listen", address, "--root", root]
    if name == "python":
        return [sys.executable, "-m", "http.server", "--bind", "127.0.0.1", "--directory", root, str(port)]
    program = find_program("rclone")
    if f"  {variant} " not in subprocess.check_output([program, "serve", "--help"], text=True):
        pytest.skip(f"this rclone can't serve {variant}: install version 1.65 or newer")
    login = ["--user", USER, "--pass", PASSWORD] if variant == "webdav" else []
    return [program, "serve", variant, root, "--addr", address, "--read-only", *login]


def find_program(name: str) -> str:
    """Return the path of a program, or skip the test."""
    search = os.pathsep.join([f"{sys.prefix}/rclone/bin", os.environ.get("PATH", ""), "/usr/sbin"])
    return shutil.which(name, path=search) or pytest.skip(f"no {name} on this machine: run scripts/test --ci as root")
