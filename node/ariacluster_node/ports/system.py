"""Clock, load and encryption."""

from typing import Protocol

import msgspec


class Clock(Protocol):
    """The only source of time."""

    def now(self) -> int:
        """Return milliseconds since the epoch, UTC. May jump."""

    def monotonic(self) -> float:
        """Return seconds since an arbitrary moment. Never goes back."""


class MachineClock(Clock, Protocol):
    """The clocks of this machine. Only `ClusterClock` reads them."""

    def boot_time(self) -> int:
        """Return milliseconds since an arbitrary moment, including the time in suspension. Never jumps."""


class SecretCipher(Protocol):
    """Encryption with a shared key of any length. Quick."""

    def encrypt(self, key: bytes, text: str) -> str:
        """Encrypt `text` deterministically. The result has only letters, digits, `-` and `_`."""

    def decrypt(self, key: bytes, sealed: str) -> str:
        """Decrypt `sealed`. `Unavailable` if it is damaged or was encrypted with another key."""


class SystemStats(msgspec.Struct, frozen=True, kw_only=True):
    """The load of this machine. Disk sizes in bytes; `cpu` and `memory` in percent."""

    disk_free: int
    disk_total: int
    cpu: float
    memory: float


class Machine(Protocol):
    """The machine that this node runs on."""

    async def stats(self) -> SystemStats:
        """Return the current load, with the disk of the download folder."""
