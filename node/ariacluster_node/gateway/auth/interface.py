"""The interfaces through which the gateway gets remembered logins and checks the keys of SFTP servers. `logins/` has both."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Protocol

from ariacluster.credential_detection import has_own_login
from ariacluster.domain.url_parser import Url, decoded, split
from ariacluster.protocol.requests import ServerLogin

TRIAL_VALID_S = 1.0
"""For this time after a server's last answer, requests need no new trial. So a folder's files don't wait for each other."""


class Login(ServerLogin, frozen=True, kw_only=True):
    """A remembered login in decrypted form."""

    server: str
    saved_at: int
    """See `RememberedLogin.saved_at`."""

    @property
    def ftp_options(self) -> dict[str, str]:
        """The aria2 options that log in to an FTP or SFTP server."""
        return {"ftp-user": self.user, "ftp-passwd": self.password}

    def suits(self, link: str, headers: Sequence[str], options: Mapping[str, str]) -> bool:
        """Return whether a request may get this login, because it brings no login of its own, and no key to trust."""
        names_other_user = decoded(split(link).login or "") not in ("", self.user)
        # A browser's extension adds the site's cookies to every download, so those replace only a remembered cookie.
        has_own = has_own_login(headers, options, counts_cookies=has_cookie(self.headers))
        return not (names_other_user or has_own or "ssh-host-key-md" in options)


def has_cookie(headers: Sequence[str]) -> bool:
    """Return whether one of these header lines is a cookie."""
    return any(line.lower().startswith("cookie:") for line in headers)


def key_name_of(url: Url) -> str:
    """Return the name by which a server's keys are remembered and accepted: `sftp://host:port`."""
    return f"sftp://{url.host.removesuffix('.')}:{url.port}"


class Logins(Protocol):
    """Decides whether and when this node's requests send a remembered login.

    A request calls `find`, then `take_turn`, and once it has the answer `refuse` or `end_trial`.
    """

    def find(self, link: str) -> Login | None:
        """Return the login for the server of a link; None if there is none, or if it can't be decrypted."""

    async def take_turn(self, login: Login, *, is_protected: bool) -> str:
        """Wait until a request may send the login. Return a message if it must not; else an empty string.

        After a pause, one request goes first. Otherwise a changed password would be sent once for each waiting download.
        `is_protected` says that the connection is encrypted, and that the server must prove who it is.
        """

    def begin_trial(self, login: Login) -> None:
        """Make further requests with this login wait, unless they do already."""

    def end_trial(self, login: Login) -> None:
        """Let the waiting requests go on, because one with this login has ended."""

    def refuse(self, login: Login, link: str) -> str:
        """Note that the server has refused the login for this link, and return the message for users."""

    def why_withheld(self, login: Login) -> str:
        """Return the message that the login was refused, replaced or forgotten; empty if it may still be sent."""


class KeyCheck(Protocol):
    """Decides whether an SFTP server has the key that it had before."""

    def knows(self, url: Url) -> bool:
        """Return whether keys are remembered for the server of this link."""

    async def objection(
        self,
        server: str,
        fingerprint: str,
        *,
        key_type: str,
        proxy: str,
        task_id: str,
        fetch_others: Callable[[], Awaitable[list[str]]],
    ) -> str:
        """Return the message that says why a server with this key must get no login; empty if it may.

        Raises `AriaClusterError` if the key is new and can't be stored.

        Args:
            server: The result of `key_name_of`.
            fingerprint: That of the key which the server has used.
            key_type: The type of that key, for the message.
            proxy: The proxy that the download has chosen itself, if any. It may lead to any machine, so a key that is learned
                through it counts only for that proxy, and only while the server itself is unknown.
            task_id: The id of the download; empty for a listing.
            fetch_others: Returns the fingerprints of the server's other keys. They are remembered, too, because SSH clients
                prefer different types: aria2 for Windows knows only RSA.
        """
