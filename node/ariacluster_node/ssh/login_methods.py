"""Ask a server how its users may log in. Import this module only when it is needed: asyncssh takes 0.2 s and several MB."""

import logging
import socket

import asyncssh

asyncssh.set_log_level(logging.WARNING)  # asyncssh would log every connection with its user name.


async def refuses_passwords(connected: socket.socket, host: str, user: str) -> bool:
    """Return whether the server at the other end of a socket says that it takes no password from `user`. None is sent."""
    try:
        methods = await asyncssh.get_server_auth_methods(host, username=user, sock=connected, config=None)
    except asyncssh.Error, OSError, ValueError:
        return False
    return bool(methods) and "password" not in methods
