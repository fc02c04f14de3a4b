"""The errors of aria2's RPC interface, with their codes and HTTP statuses."""

MAX_MESSAGE_CHARS = 1_000
"""Error messages repeat parameters, which can have any length."""


class RpcError(Exception):
    """An error with aria2's message. `code`: 1 for errors of methods, otherwise as JSON-RPC 2.0 defines it."""

    def __init__(self, message: str, code: int = 1) -> None:
        super().__init__(message)
        self.message = message[:MAX_MESSAGE_CHARS]
        self.code = code

    @property
    def http_status(self) -> int:
        """The HTTP status of aria2's response."""
        return {1: 400, -32600: 400}.get(self.code, 500)


class RpcUnavailable(RpcError):
    """The cluster can't answer now. aria2 has no such error; its status 400 would tell clients not to try again."""

    @property
    def http_status(self) -> int:
        return 503
