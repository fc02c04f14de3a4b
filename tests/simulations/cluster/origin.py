"""Simulated origin servers."""

from dataclasses import dataclass, field

from ariacluster.domain.error_codes import CANNOT_RESUME, NO_CONNECTION
from ariacluster_node.gateway.errors import GatewayError, host_error, status_error


@dataclass
class Origin:
    """One `host:port`. `at_most`: concurrent downloads before it throttles, 0 for no limit."""

    name: str
    ranges: bool = True
    is_repeatable: bool = False
    """Its downloads show that their links work again, with ranges."""
    at_most: int = 0
    retry_after: int = 0
    """`Retry-After` in ms, 0 for none."""
    down: bool = False
    gone: bool = False
    """It has none of the files."""
    needs_link: set[str] = field(default_factory=set)
    """Paths that it refuses."""

    def answer(self, url: str, *, resumes: bool, others: int) -> GatewayError | None:
        """Return the error of a download that starts while `others` are running."""
        if self.down:
            return host_error(NO_CONNECTION, self.name, ConnectionRefusedError())
        if self.gone:
            return status_error(404, self.name, 0)
        if url in self.needs_link:
            return status_error(403, self.name, 0)
        if self.at_most and others >= self.at_most:
            return status_error(429, self.name, self.retry_after)
        if resumes and not self.ranges:
            return GatewayError(CANNOT_RESUME, "failure.no_resume")
        return None
