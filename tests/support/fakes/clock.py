"""A manually advanced clock."""


class FakeClock:
    """Implement `MachineClock`. Time passes only in `advance`; `jump` changes only the wall clock."""

    def __init__(self, monotonic_s: float = 1_000.0) -> None:
        self._now_ms = 1_700_000_000_000
        self._monotonic_s = monotonic_s

    def now(self) -> int:
        return self._now_ms

    def monotonic(self) -> float:
        return self._monotonic_s

    def boot_time(self) -> int:
        return round(self._monotonic_s * 1000)

    def advance(self, seconds: float) -> None:
        self._monotonic_s += seconds
        self._now_ms += round(seconds * 1000)

    def jump(self, seconds: float) -> None:
        self._now_ms += round(seconds * 1000)
