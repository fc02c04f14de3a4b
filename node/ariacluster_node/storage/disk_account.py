"""The account of disk space: every download, copy and group reserves its bytes here before it writes them.

A reservation is granted if the disk keeps `min_free` when all reservations on it have been written. The disk itself tells how
much of each has arrived, so resumed, sparse and preallocated files need no special care, and a restart loses nothing.
The hub mirror's cache counts as free space. It is evicted only just ahead of the writes (`make_room`), so that a reservation
that is never used costs nothing.
"""

import asyncio
import math
import os
import threading
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from ariacluster.domain.errors import Unavailable
from ariacluster.host.files import stored_bytes
from ariacluster.messages import message, to_text
from ariacluster.units import format_size
from ariacluster_node.peers.status_report import Disk, disk_for
from ariacluster_node.storage.download_folder import in_thread
from ariacluster_node.storage.shared_ledger import SharedLedger
from ariacluster_node.system.disk_space import DiskSpace, device_of, disk_space

MAX_EVICTIONS = 2
"""How often room is made for one write. On a disk with snapshots, deleting frees nothing, and must not go on."""

LEAD_S = 3.0
"""Room is made for the bytes that aria2 will write within so many seconds, because it writes some time after it gets them."""

CHECK_STEP_BYTES = 1 << 20
"""The bytes that aria2 gets between two looks at the free space."""

OPEN_ENDED_SHARE = 0.25
"""The share of the cache that a download of unknown size may take. It may never fit, and would then empty the cache in vain."""

RECOVERY_FACTOR = 1.25
"""A disk that was low on space counts as recovered once this multiple of the setting `min_free` is free.

Without this hysteresis, the node would accept a new download each time that a file is moved away, and be low again.
"""

RECOUNT_S = 5.0
"""Seconds for which a status report may use an old count of the bytes that have been written for a reservation."""

MIN_SHARED_BYTES = 1_000_000
"""Smaller reservations are not announced at once to other nodes on this machine, because they end too soon to matter."""


class NoRoom(Unavailable):
    """The error that a disk has too little space for a reservation."""

    def __init__(self, needed: int, available: int, min_free: int, folder: Path, *, is_main_disk: bool) -> None:
        free, reserve = format_size(max(0, available)), format_size(min_free)
        super().__init__("storage.no_room", size=format_size(needed), free=free, reserve=reserve)
        self.needed = needed
        """The bytes that were asked for."""
        self.available = available
        """The bytes that would fit. Negative if the disk has less than `min_free` left."""
        self.min_free = min_free
        self.folder = folder
        """The folder into which the bytes were to be written."""
        self.is_main_disk = is_main_disk
        """False for a further disk below the download folder, which the leader may not know the task to be on."""
        self.withheld = 0
        """The evictable bytes that the download may not take, because its size is unknown."""

    def advise_replacing(self, group_id: str) -> None:
        """Add to the message that the group needs less room if it replaces the files of an earlier download."""
        self.message = message("storage.no_room_beside_older", error=self.message, id=group_id)
        self.detail = to_text(self.message)


class DiskAccount:
    """The reservations on the disk of the download folder `root`, and on the disks below it."""

    def __init__(self, root: Path) -> None:
        self.min_free: Callable[[], int] = lambda: 0
        """Returns the bytes that must stay free.

        It is set after construction, because the storage is opened before the node knows the cluster's settings.
        """
        self.measure: Callable[[Path], DiskSpace] = disk_space
        """Returns the space of a folder's disk. Tests and simulations replace it."""
        self.ledger: SharedLedger | None = None
        """Shares the reservations with other nodes on this machine. It is set afterwards, so that tests have none."""
        self.evictable: dict[str, int] = {}
        """The bytes that `evict` could free now, by the path of a further disk; that of the main disk is empty."""
        self.evict: Callable[[str, int], Awaitable[bool]] | None = None
        """Frees so many bytes on such a disk, or else deletes nothing and returns False. The hub mirror's cache sets it."""
        self.further_places: Callable[[], Iterable[str]] = lambda: ()
        """Returns the paths of the further disks below `root`."""
        self._evicting = asyncio.Lock()
        self._root = root
        self._has_neighbors = False
        """Whether other nodes on this machine had reservations when the ledger was last read."""
        self._devices: dict[Reservation, int] = {}
        """The device number of each open reservation."""
        self._locks: defaultdict[int, threading.Lock] = defaultdict(threading.Lock)
        """One lock per device, so that a network share that hangs delays no other disk."""

    def grow(
        self,
        reservation: Reservation,
        at_least: int = 0,
        more: int = 0,
        *,
        is_optional: bool = False,
        is_open_ended: bool = False,
    ) -> int:
        """Grow a reservation to `at_least` bytes and then by `more`, and return by how much it has grown. Blocking.

        Raises `NoRoom` if that doesn't fit. If the growth `is_optional`, the reservation gets as much as there is without
        the cache instead. A growth `is_open_ended` if it is for a file whose size is unknown.
        """
        folder = reservation.folders[0]
        device = device_of(folder)
        with self._locks[device]:
            growth = max(0, at_least - reservation.size) + more
            if not growth:
                return 0
            needed, available = self._balance(reservation, device, growth)
            if needed > available:
                # Counting takes time, so it is only done when the disk is short of space.
                for counted in (reservation, *self._others(reservation, device)):
                    counted.count_arrived()
                needed, available = self._balance(reservation, device, growth)
            cache = 0
            if needed > max(0, available):
                if is_optional:
                    growth = max(0, growth - needed + available)
                else:
                    cache = self._evictable_for(folder)
                    if is_open_ended and not reservation.fits_share_of(cache, growth):
                        raise self._no_room(folder, needed, available, withheld=cache)
                    if needed > available + cache:
                        raise self._no_room(folder, needed, available + cache)
                    reservation.counts_on_cache = True
            reservation.granted += growth
            self._devices[reservation] = device
            if self.ledger and reservation.missing >= MIN_SHARED_BYTES:
                # Another node may reserve space right now. Each writes the ledger before it reads it, so one sees the other.
                self._publish(device)
                needed, available = self._balance(reservation, device, 0)
                if needed > available + cache and self._has_neighbors and not is_optional:
                    reservation.granted -= growth
                    self._publish(device)
                    raise self._no_room(folder, needed, available + cache)
            if reservation.is_closed:  # The reservation was closed while this thread was running.
                self.forget(reservation)
            return growth

    async def run_growth[T](self, grow: Callable[[], T]) -> T:
        """Run a blocking function that grows a reservation. Raises `NoRoom`."""
        with suppress(NoRoom):
            return await in_thread("storage.cannot_write", grow)
        # An eviction may be under way. Its files no longer count as evictable, and their space is not free yet.
        async with self._evicting:
            return await in_thread("storage.cannot_write", grow)

    async def make_room(self, folder: Path, length: int, reservation: Reservation | None = None) -> None:
        """Evict files if that lets `length` bytes be written into the folder now, or all that `reservation` lacks."""

        def measure_shortage() -> int:
            wanted = length
            if reservation and wanted > self._usable_bytes(folder):
                reservation.count_arrived()
                wanted = min(length, reservation.missing)
            return wanted - self._usable_bytes(folder) if wanted else 0

        def disk_and_shortage() -> tuple[str, int]:
            # Bytes that aria2 writes during a measurement count twice, so the shortage must show in two measurements.
            return self._place_of(folder), min(measure_shortage(), measure_shortage())

        if not (self.evict and (self.evictable or self._evicting.locked())):
            return
        # A write that has room doesn't wait for the evictions of others.
        if await in_thread("storage.cannot_write", measure_shortage) <= 0:
            return
        async with self._evicting:
            for _ in range(MAX_EVICTIONS):
                place, shortage = await in_thread("storage.cannot_write", disk_and_shortage)
                if shortage <= 0 or not await self.evict(place, shortage):
                    return

    def shortage_on(self, place: str) -> int:
        """Return the bytes that a disk with less than `min_free` needs to recover; else 0. This starts no disk. Blocking."""
        folder = self._root / place
        disk = self.measure(folder)
        is_too_small = bool(place) and disk.total <= self.min_free()
        if disk.free >= self.min_free() or is_too_small:
            return 0
        return math.ceil(RECOVERY_FACTOR * self.min_free()) - disk.free

    def available_on(self, place: str) -> int:
        """Return the bytes that a new reservation could get on a disk without an eviction. Blocking."""
        folder = self._root / place
        return self._balance(Reservation(self, [folder]), device_of(folder), 0)[1]

    def check_write(self, folder: Path, length: int) -> None:
        """Raise `NoRoom` if writing `length` bytes would leave less than `min_free`. Blocking.

        That can happen despite a reservation, if another program has taken the space.
        """
        available = self._usable_bytes(folder)
        if length > max(0, available):
            raise self._no_room(folder, length, available)

    def still_lacks(self, refusal: NoRoom) -> bool:
        """Return whether the free space is still too small for the refused bytes. This starts no disk. Blocking."""
        place = "" if refusal.is_main_disk else self._further_place_of(refusal.folder)
        free = self.measure(refusal.folder).free + self.evictable.get(place, 0)
        return free - refusal.min_free < refusal.needed

    def _evictable_for(self, folder: Path) -> int:
        return self.evictable.get(self._place_of(folder), 0)

    def _place_of(self, folder: Path) -> str:
        """Return the key of `evictable` for the folder's disk. Blocking."""
        return "" if self._is_on_main_disk(folder) else self._further_place_of(folder)

    def _further_place_of(self, folder: Path) -> str:
        """Return `_place_of` for a folder on a further disk, without starting that disk."""
        path = folder.relative_to(self._root).as_posix()
        return disk_for(path, self.further_places()) or path

    def forget(self, reservation: Reservation) -> None:
        """Stop counting a reservation, which frees its space for others."""
        self._devices.pop(reservation, None)

    async def reserved_besides_tasks(self) -> int:
        """Return the bytes that copies and this machine's other nodes will still write to the main disk. Update the ledger.

        This node's own downloads are left out, because the leader already counts them.
        """
        is_idle = not (self._devices or self._has_neighbors or (self.ledger and self.ledger.published))
        return 0 if is_idle else await in_thread("storage.cannot_read", self._recount)

    def _recount(self) -> int:
        devices, main_disk = self._devices.copy(), device_of(self._root)
        for reservation in devices:
            if time.monotonic() - reservation.counted_at > RECOUNT_S:
                reservation.count_arrived()
        published = self.ledger.published if self.ledger else ()
        for device in {*devices.values(), *published}:
            with self._locks[device]:
                self._publish(device)
        return self._copies_bytes(main_disk) + self._neighbors_bytes(main_disk)

    def describe(self, folder: Path) -> Disk:
        """Return the space on the further disk at `folder`, for the status report. Blocking."""
        space, device = self.measure(folder), device_of(folder)
        reserved = self._copies_bytes(device) + (self.ledger.reserved_by_others(device) if self.ledger else 0)
        return Disk(free=space.free, total=space.total, min_free=self._min_free_on(folder, space), reserved=reserved)

    def _copies_bytes(self, device: int) -> int:
        return sum(reservation.missing for reservation in self._others(None, device) if reservation.is_copy)

    def _publish(self, device: int) -> None:
        if self.ledger:
            self.ledger.publish(device, sum(reservation.missing for reservation in self._others(None, device)))

    def _neighbors_bytes(self, device: int) -> int:
        reserved = self.ledger.reserved_by_others(device) if self.ledger else 0
        self._has_neighbors = reserved > 0
        return reserved

    def _others(self, reservation: Reservation | None, device: int) -> list[Reservation]:
        return [other for other, disk in self._devices.copy().items() if disk == device and other is not reservation]

    def _balance(self, reservation: Reservation, device: int, growth: int) -> tuple[int, int]:
        """Return the bytes that the grown reservation needs, and those that are available to it."""
        needed = reservation.size + growth - reservation.arrived
        # The disk is measured last, so that bytes which arrive meanwhile count twice instead of not at all.
        reserved = sum(other.missing for other in self._others(reservation, device)) + self._neighbors_bytes(device)
        return needed, self._usable_bytes(reservation.folders[0]) - reserved

    def _usable_bytes(self, folder: Path) -> int:
        disk = self.measure(folder)
        return disk.free - self._min_free_on(folder, disk)

    def _min_free_on(self, folder: Path, disk: DiskSpace) -> int:
        """Return the bytes that must stay free on the folder's disk.

        That is 0 for a further disk that is smaller than `min_free`, such as a small USB stick, which could otherwise never
        get a file.
        """
        return 0 if disk.total <= self.min_free() and not self._is_on_main_disk(folder) else self.min_free()

    def _is_on_main_disk(self, folder: Path) -> bool:
        return device_of(folder) == device_of(self._root)

    def _no_room(self, folder: Path, needed: int, available: int, withheld: int = 0) -> NoRoom:
        min_free = self._min_free_on(folder, self.measure(folder))
        refusal = NoRoom(needed, available, min_free, folder, is_main_disk=self._is_on_main_disk(folder))
        refusal.withheld = withheld
        return refusal


class Reservation:
    """Reserved disk space for the files that are written into `folders`, on the disk of the first folder.

    It starts with a size of 0. Call `close` in the end.
    """

    def __init__(self, account: DiskAccount, folders: Sequence[Path], *, is_copy: bool = False) -> None:
        self.account = account
        self.folders = folders
        self.is_copy = is_copy
        """Whether the space is for a copy, and not for a task that is assigned to this node."""
        self.is_closed = False
        self.granted = 0
        """The sum of all bytes that were ever granted. Only the account changes this, under the disk's lock."""
        self.arrived = 0
        """The bytes that `folders` took on the disk at `counted_at` (monotonic seconds)."""
        self.counted_at = time.monotonic()
        self.counts_on_cache = False
        """Whether the reservation fits only if files are evicted."""
        self._released = 0
        self._open_ended_limit: float | None = None
        """The most that `granted` may become for a file of unknown size. It is set when that first needs the cache."""
        self._recent_bytes = 0.0
        """The bytes that aria2 has got within about `LEAD_S` before `_written_at` (monotonic seconds)."""
        self._written_at = 0.0
        self._unchecked_bytes = CHECK_STEP_BYTES
        """The bytes that aria2 has got since the last look at the free space. The first bytes get a look, too."""

    @property
    def size(self) -> int:
        """The bytes that `folders` may hold."""
        return self.granted - self._released

    @property
    def missing(self) -> int:
        """The reserved bytes that have not been written yet."""
        return max(0, self.size - self.arrived)

    async def grow_to(self, size: int) -> None:
        """Grow the reservation to `size` bytes, if it is smaller. Raises `NoRoom`."""
        if size > self.size:
            await self.account.run_growth(lambda: self.account.grow(self, size))

    async def add(self, length: int, *, is_open_ended: bool = False) -> None:
        """Grow the reservation by `length` bytes; see `DiskAccount.grow`. Raises `NoRoom`."""
        if length > 0:
            await self.account.run_growth(lambda: self.account.grow(self, more=length, is_open_ended=is_open_ended))

    async def add_up_to(self, length: int) -> int:
        """Grow the reservation by as many of `length` bytes as fit, and return their number."""
        return await in_thread("storage.cannot_write", lambda: self.account.grow(self, more=length, is_optional=True))

    def fits_share_of(self, cache: int, growth: int) -> bool:
        """Return whether a file of unknown size stays within its share of `cache` evictable bytes if it grows."""
        if self._open_ended_limit is None:
            self._open_ended_limit = self.granted + OPEN_ENDED_SHARE * cache
        return self.granted + growth <= self._open_ended_limit

    async def before_write(self, length: int) -> None:
        """Make room for `length` reserved bytes that aria2 is about to get, and for those that soon follow. Raises `NoRoom`."""
        now = time.monotonic()
        self._recent_bytes = self._recent_bytes * math.exp((self._written_at - now) / LEAD_S) + length
        self._written_at = now
        self._unchecked_bytes += length
        if not (length and self.folders) or self._unchecked_bytes < CHECK_STEP_BYTES:
            return
        await self.account.make_room(self.folders[0], CHECK_STEP_BYTES + int(self._recent_bytes), self)
        # The files that the reservation has counted on may be in use by now.
        if self.counts_on_cache:
            await in_thread("storage.cannot_write", self.account.check_write, self.folders[0], length)
        self._unchecked_bytes = 0

    def release(self, length: int) -> None:
        """Shrink the reservation, because files with `length` bytes have left `folders`."""
        self._released += min(length, self.size)
        self.arrived = 0

    def count_arrived(self) -> None:
        """Measure how much disk space the files in `folders` take now, and store it in `arrived`. Blocking."""
        released = self._released
        arrived = sum(map(allocated_bytes, self.folders))
        # A file that was published meanwhile may be in the count, but is no longer in `size`.
        self.arrived = arrived if released == self._released else 0
        self.counted_at = time.monotonic()

    def close(self) -> None:
        """End the reservation, and free the space that it has not used."""
        self.is_closed = True
        self.account.forget(self)


def allocated_bytes(folder: Path) -> int:
    """Return the space that the files below the folder take on their disk. Blocking."""
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(OSError):
                total += stored_bytes(f"{parent}/{name}")
    return total
