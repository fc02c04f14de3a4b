"""Remembers what the users have asked for, and compares that with the disks. It knows nothing of the nodes' state.

The checks yield a sentence for each problem.
"""

import os
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from .home import FIRST_PATHS, Computer, Model, Versions

CLUSTER, UNSURE = "the cluster", ""
"""The side of a request tells who has heard of it: the cluster, or only the computer of this name, which had no leader."""

EDIT = b"edited by the user\n"
EDITED = 10**9
"""The version of an edited file. It is newer than any commit, because the user wants no other."""


class Place(NamedTuple):
    """The folder of a model on a computer."""

    computer: Computer
    model: Model

    def __str__(self) -> str:
        return f"{self.model.name} on {self.computer.name}"


@dataclass(eq=False)
class Wish:
    """A request to have a model in a place."""

    place: Place
    asked_on: Computer
    versions: Versions
    needs_nobody: bool
    """The computer knows of the wish, so it must fulfill it even if it reaches no other."""
    side: str
    is_in_doubt: bool = False
    """A removal came later, or may be carried out later."""
    may_lose_files: bool = False
    """That removal was one with `--data`."""


class Removal(NamedTuple):
    places: Collection[Place]
    side: str
    with_data: bool


@dataclass
class Judge:
    computers: Sequence[Computer]
    models: Sequence[Model]
    owed: list[Wish] = field(default_factory=list)
    """The wishes that were accepted and are not in doubt."""
    _recent_wishes: list[Wish] = field(default_factory=list)
    """All wishes since the home was last at rest. Some nodes may not have heard of them."""
    _recent_removals: list[Removal] = field(default_factory=list)
    _kept: dict[Place, Versions] = field(default_factory=dict)
    """The files that a user was told to have. They must stay, and never get older."""
    _unlisted: set[Place] = field(default_factory=set)
    """These places may have files of a download that was removed without its data."""
    _deleted: set[Place] = field(default_factory=set)
    _edited: set[tuple[Place, str]] = field(default_factory=set)
    _read: dict[str, tuple[object, int]] = field(default_factory=dict)
    """The identity and version of each file when it was last read."""

    def places_of(self, model: Model) -> list[Place]:
        return [Place(computer, model) for computer in self.computers]

    # -- what the users do ---------------------------------------------------------------------------------------

    def on_request(self, wish: Wish) -> None:
        """Note a request before it is sent. Even one that fails may have an effect."""
        self._recent_wishes.append(wish)
        self._deleted -= set(self.places_of(wish.place.model))
        self._compare_with_removals(wish)

    def on_accepted(self, wish: Wish, side: str) -> None:
        """`side`: that of the computer after the request."""
        if side != wish.side:
            wish.side = UNSURE
            self._compare_with_removals(wish)
        if not wish.is_in_doubt:
            self.owed.append(wish)

    def _compare_with_removals(self, wish: Wish) -> None:
        for removal in self._recent_removals:
            is_in_order = removal.side == wish.side != UNSURE
            if wish.place in removal.places and not is_in_order:
                wish.is_in_doubt = True
                wish.may_lose_files |= removal.with_data

    def before_removal(self, places: Collection[Place], *, with_data: bool) -> None:
        for wish in (*self.owed, *self._recent_wishes):
            if wish.place in places:
                wish.is_in_doubt = True
                wish.may_lose_files |= with_data
        for wish in self._recent_wishes:
            # A request that a computer has not handed over yet goes with its download. The target keeps the files that it has.
            if wish.side != CLUSTER and Place(wish.asked_on, wish.place.model) in places:
                wish.is_in_doubt = True
        self.owed = [wish for wish in self.owed if not wish.is_in_doubt]
        if with_data:
            self._kept = {place: files for place, files in self._kept.items() if place not in places}
        else:
            self._unlisted.update(places)

    def after_removal(self, removal: Removal, *, is_final: bool) -> None:
        """`is_final`: it was confirmed, and no rule such as `--copies all` brings the files back."""
        self._recent_removals.append(removal)
        models = {place.model for place in removal.places}
        sides = {wish.side for wish in self._recent_wishes if wish.place.model in models}
        if is_final and removal.with_data and removal.side != UNSURE and sides <= {removal.side}:
            self._deleted.update(removal.places)

    def on_reinstall(self, computer: Computer) -> None:
        self._unlisted.update(Place(computer, model) for model in self.models)
        for wish in self.owed:
            if wish.place.computer is computer:
                wish.needs_nobody = False

    def edit(self, place: Place, path: str) -> None:
        with suppress(FileNotFoundError), (place.computer.downloads / place.model.name / path).open("r+b") as file:
            file.write(EDIT)
            file.truncate()
            self._edited.add((place, path))

    def on_rest(self, keepers: Collection[Place]) -> None:
        """Note that all nodes have heard of everything."""
        self._recent_wishes.clear()
        self._recent_removals.clear()
        self._kept |= {place: self.files(place) for place in keepers}

    # -- the checks ----------------------------------------------------------------------------------------------

    def check_success(self, wish: Wish) -> Iterator[str]:
        """Check a place at the moment when `--watch` has exited with 0."""
        if wish.may_lose_files:
            return
        if lacking := self.lacking(wish.place, wish.versions):
            yield f"--watch has exited with 0, but {wish.place} lacks {lacking}"
        kept = self._kept.setdefault(wish.place, {})
        kept |= {path: max(version, kept.get(path, 0)) for path, version in wish.versions.items()}
        if not wish.is_in_doubt and wish.versions == wish.place.model.versions:
            self._unlisted.discard(wish.place)  # The new download has inherited all files.

    def check_everywhere(self, wish: Wish) -> Iterator[str]:
        """Check all computers at the moment when `--copies all --watch` has exited with 0 in a complete home."""
        if not self._recent_removals and not wish.is_in_doubt:
            for place in self.places_of(wish.place.model):
                if lacking := self.lacking(place, wish.versions):
                    yield f"--copies all --watch has exited with 0, but {place} lacks {lacking}"

    def check_always(self) -> Iterator[str]:
        for model in self.models:
            for place in self.places_of(model):
                files = self.files(place)
                if wrong := [path for path, version in files.items() if not version]:
                    yield f"{place} has wrong bytes or names: {wrong}"
                if lost := [path for where, path in self._edited if where == place and files.get(path) != EDITED]:
                    yield f"an edited file is lost: {lost} of {place}"
                if lost := _lacking(files, self._kept.get(place, {})):
                    yield f"a keeper has lost files: {lost} of {place}"

    def check_at_rest(self, keepers: Sequence[Place]) -> Iterator[str]:
        """`keepers`: the keepers of all groups, according to the list."""
        for wish in self.owed:
            if lacking := self.lacking(wish.place, wish.versions):
                yield f"a wish is lost: {wish.place} lacks {lacking}"
        for model in self.models:
            for place in self.places_of(model):
                if place in keepers and (lacking := self.lacking(place, dict.fromkeys(FIRST_PATHS, 1))):
                    yield f"a keeper lacks files: {lacking} of {place}"
                if place in self._deleted or place not in keepers:
                    yield from self.check_deleted(place)

    def check_deleted(self, place: Place) -> Iterator[str]:
        left = [path for path, version in self.files(place).items() if version != EDITED]
        if left and place not in self._unlisted:
            yield f"files are left: {left} of {place}"

    # -- the disks -----------------------------------------------------------------------------------------------

    def lacking(self, place: Place, versions: Versions) -> list[str]:
        return _lacking(self.files(place), versions)

    def files(self, place: Place) -> Versions:
        """Return the versions of all files in the place; 0 for one that the origin has never served."""
        top, files = f"{place.computer.downloads}/{place.model.name}", {}
        for folder, _, names in os.walk(top):
            for file in (f"{folder}/{name}" for name in names):
                path = file.removeprefix(f"{top}/")
                with suppress(FileNotFoundError):  # A node is deleting it.
                    files[path] = self._version(place.model, path, file)
        return dict(sorted(files.items()))

    def _version(self, model: Model, path: str, file: str) -> int:
        status = os.stat(file)
        identity = status.st_ino, status.st_ctime_ns, status.st_size
        if file not in self._read or self._read[file][0] != identity:
            with open(file, "rb") as opened:
                content = opened.read()
            self._read[file] = identity, EDITED if content == EDIT else model.version_of(path, content)
        return self._read[file][1]


def _lacking(files: Versions, wanted: Versions) -> list[str]:
    """Return the wanted files that are missing or older."""
    return [path for path, version in wanted.items() if files.get(path, 0) < version]
