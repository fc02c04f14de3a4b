"""Which user has the other end of a connection, on every system."""

import asyncio
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import psutil
import pytest

from ariacluster.host import children, process_tree, socket_users
from tests.support.waiting import guard

PIPE = subprocess.PIPE
OTHER_UID, OVERFLOW_UID = 12_345, 65_534

CONNECT = "import socket, sys; own = socket.create_connection((sys.argv[1], int(sys.argv[2]))); sys.stdin.read()"
CONNECT_IN_CHILD = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {CONNECT!r}, *sys.argv[1:]])"

JUDGE = """
import sys
from ariacluster.host import socket_users
for line in sys.stdin:
    print(socket_users.is_opened_by_user(*eval(line)), flush=True)
"""

only_linux = pytest.mark.skipif(sys.platform != "linux", reason="it depends on how Linux finds a socket")
needs_root = pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="it needs sockets of other users")

type Ends = tuple[tuple[Any, ...], tuple[Any, ...]]
type Judge = Callable[..., bool]


@contextmanager
def python(program: str, *arguments: object) -> Iterator[subprocess.Popen[bytes]]:
    """Run a program that ends with its input."""
    with subprocess.Popen([sys.executable, "-c", program, *map(str, arguments)], stdin=PIPE, stdout=PIPE) as process:
        yield process


@pytest.fixture(scope="module")
def judge() -> Iterator[Judge]:
    """`is_opened_by_user` in a child, for which this process is another program of its user."""
    with python(JUDGE) as process:

        def ask(*arguments: object) -> bool:
            assert process.stdin and process.stdout
            process.stdin.write(f"{arguments!r}\n".encode())
            process.stdin.flush()
            return {b"True": True, b"False": False}[process.stdout.readline().strip()]

        yield ask


@pytest.fixture
def server() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(guard())
        yield listener


@contextmanager
def accept(server: socket.socket) -> Iterator[Ends]:
    with server.accept()[0] as connection:
        yield connection.getpeername(), connection.getsockname()


def socket_of(uid: int) -> socket.socket:
    assert sys.platform == "linux"
    created = socket.socket()
    os.fchown(created.fileno(), uid, -1)
    return created


def test_another_program_of_the_user_counts(server: socket.socket, judge: Judge) -> None:
    with socket.create_connection(server.getsockname()), accept(server) as ends:
        assert judge(*ends)
        assert judge(*ends, "no-such-user")


@pytest.mark.parametrize("host", ["127.0.0.1", "::1", "::ffff:127.0.0.1"])
def test_both_families_count_at_a_server_for_both(host: str, judge: Judge) -> None:
    with ExitStack() as stack:
        try:
            server = stack.enter_context(socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=True))
            stack.enter_context(socket.create_connection((host, server.getsockname()[1])))
        except OSError, ValueError:
            pytest.skip("this machine can't connect to that address")
        assert judge(*stack.enter_context(accept(server)))


def test_same_port_on_another_machine_does_not_count(server: socket.socket, judge: Judge) -> None:
    with socket.create_connection(server.getsockname()), accept(server) as (remote, local):
        assert not judge(("192.0.2.7", remote[1]), local)
        assert not judge(remote, (local[0], local[1] ^ 1))


def test_listener_is_not_a_connection(server: socket.socket, judge: Judge) -> None:
    assert not judge(server.getsockname(), ("127.0.0.1", 1))


def test_closed_socket_does_not_count(server: socket.socket, judge: Judge) -> None:
    with socket.create_connection(server.getsockname()) as client, accept(server) as ends:
        client.close()
        assert not judge(*ends)


@pytest.mark.parametrize("remote", [(), ("", 0), ("localhost", 80), ("::1", 80, 0, 0)])
def test_odd_address_does_not_count(remote: tuple[Any, ...]) -> None:
    assert not socket_users.is_opened_by_user(remote, ("127.0.0.1", 80))


def test_own_socket_does_not_count(server: socket.socket) -> None:
    with socket.create_connection(server.getsockname()), accept(server) as ends:
        assert not socket_users.is_opened_by_user(*ends)


@pytest.mark.parametrize("program", [CONNECT, CONNECT_IN_CHILD], ids=["child", "grandchild"])
def test_descendant_does_not_count(program: str, server: socket.socket, judge: Judge) -> None:
    with python(program, *server.getsockname()), accept(server) as ends:
        assert judge(*ends)
        assert not socket_users.is_opened_by_user(*ends)


def test_child_does_not_count_while_it_exits(server: socket.socket) -> None:
    with python(CONNECT, *server.getsockname()) as child, accept(server) as ends:
        assert child.stdin
        child.stdin.close()
        while child.poll() is None:
            assert not socket_users.is_opened_by_user(*ends)


def test_child_that_exits_between_the_lookups_does_not_count(
    server: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    own_pids = process_tree.own_pids

    def list_after_exit(*arguments: Any) -> set[int]:
        if child.returncode is None:
            child.communicate()
        return own_pids(*arguments)

    monkeypatch.setattr(process_tree, "own_pids", list_after_exit)
    with python(CONNECT, *server.getsockname()) as child, accept(server) as ends:
        assert not socket_users.is_opened_by_user(*ends)


def test_nobody_counts_if_the_descendants_are_unknown(server: socket.socket, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_arguments: object) -> None:
        raise psutil.AccessDenied

    monkeypatch.setattr(process_tree, "own_pids", refuse)
    with python(CONNECT, *server.getsockname()), accept(server) as ends:
        assert not socket_users.is_opened_by_user(*ends)


@pytest.mark.skipif("WINEPREFIX" in os.environ, reason="Wine's PowerShell is a stub")
async def test_command_of_the_user_counts(server: socket.socket) -> None:
    def is_user() -> bool:
        with accept(server) as ends:
            return socket_users.is_opened_by_user(*ends)

    run = '& "$env:PYTHON" -c "$env:CODE"' if sys.platform == "win32" else '"$PYTHON" -c "$CODE"'
    code = f"import socket; socket.create_connection({server.getsockname()}).recv(1)"
    variables = os.environ | {"PYTHON": sys.executable, "CODE": code}
    async with children.shell(f"{run}; exit 0", variables, asyncio.SubprocessProtocol()) as transport:
        counts = await asyncio.to_thread(is_user)
        while transport.get_returncode() is None:  # noqa: ASYNC110
            await asyncio.sleep(0.02)
    transport.close()
    assert counts


@needs_root
def test_another_user_counts_only_if_named(server: socket.socket, judge: Judge) -> None:
    assert sys.platform == "linux"
    import pwd

    other = next(user for user in pwd.getpwall() if user.pw_uid not in (0, OVERFLOW_UID))
    with socket_of(other.pw_uid) as client:
        client.connect(server.getsockname())
        with accept(server) as ends:
            assert not any(judge(*ends, also) for also in ("", "root", str(OTHER_UID), "no-such-user"))
            assert judge(*ends, other.pw_name)
            assert judge(*ends, str(other.pw_uid))


@needs_root
def test_id_of_all_unknown_users_never_counts(server: socket.socket, judge: Judge) -> None:
    with socket_of(OVERFLOW_UID) as client:
        client.connect(server.getsockname())
        with accept(server) as ends:
            assert not judge(*ends, str(OVERFLOW_UID))


def test_user_listens_only_while_the_port_is_open(server: socket.socket) -> None:
    port = server.getsockname()[1]
    assert socket_users.own_user_listens(port)
    server.close()
    assert not any(map(socket_users.own_user_listens, (port, 0, 70_000)))


@needs_root
def test_listener_of_another_user_spoils_the_port(server: socket.socket) -> None:
    port = server.getsockname()[1]
    with socket_of(OTHER_UID) as other:
        other.bind(("127.0.0.2", port))
        other.listen()
        assert not socket_users.own_user_listens(port)
        server.close()
        assert not socket_users.own_user_listens(port)


@only_linux
def test_kernel_without_sock_diag_gives_the_same_answers(
    server: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    from ariacluster.host.endpoint import Endpoint
    from ariacluster.host.linux import tcp_sockets

    with socket.create_connection(server.getsockname()), accept(server) as ends:
        remote, local = map(Endpoint.parse, ends)
        asked = tcp_sockets.find_established(remote, local), tcp_sockets.find_listeners(local.port)
        monkeypatch.setattr(tcp_sockets, "_has_sock_diag", lambda: False)
        assert all(asked)
        assert (tcp_sockets.find_established(remote, local), tcp_sockets.find_listeners(local.port)) == asked


@pytest.mark.skipif(sys.platform == "win32", reason="the module needs POSIX")
def test_listeners_are_counted_in_the_table_of_macos() -> None:
    from ariacluster.host.macos import socket_users as macos

    table = """Active Internet connections (including servers)
Proto Recv-Q Send-Q  Local Address          Foreign Address        (state)
tcp4       0      0  127.0.0.1.8000         127.0.0.1.50112        ESTABLISHED
tcp46      0      0  *.8000                 *.*                    LISTEN
tcp4       0      0  127.0.0.1.8000         *.*                    LISTEN
tcp6       0      0  ::1.18000              *.*                    LISTEN
"""
    assert macos.count_listeners(table, 8000) == 2
