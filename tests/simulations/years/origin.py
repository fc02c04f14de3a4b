"""The simulated server of the models."""

import hashlib
from collections import Counter

from ariacluster.domain.listing import Entry
from tests.simulations.years.home import Computer, Model
from tests.support.fakes.lister import FakeLister, FakeListing

INDEX = "index"
"""This model is a plain folder: it has no checksums, and its links lead to the latest version."""


class ModelOrigin:
    """Implement `Origin`."""

    def __init__(self) -> None:
        self.lister = FakeLister()
        self._files: dict[str, bytes] = {}
        self._requests: Counter[tuple[str, str]] = Counter()

    def publish(self, model: Model) -> None:
        link = self.link_of(model)[0]
        entries = []
        for path, version in sorted(model.versions.items()):
            content = model.content(path, version)
            if model.name == INDEX:
                entry = Entry(path=path, url=f"{link}{path}", size=len(content), version=str(version))
            else:
                checksum = f"sha-256={hashlib.sha256(content).hexdigest()}"
                entry = Entry(path=path, url=f"{link}{model.commit}/{path}", size=len(content), checksum=checksum)
            self._files[entry.url] = content
            entries.append(entry)
        revision = "" if model.name == INDEX else f"{model.commit:040}"
        self.lister.listings[link] = FakeListing("http", model.name, entries, revision)

    def link_of(self, model: Model) -> list[str]:
        return [f"http://origin/{model.name}/", "--recursive"]

    def publish_file(self, name: str, content: bytes) -> str:
        self._files[f"http://origin/{name}"] = content
        return f"http://origin/{name}"

    def traffic(self, computer: Computer, model: Model) -> int:
        return self._requests[computer.name, model.name]

    def fetch(self, computer: Computer, url: str) -> bytes:
        self._requests[computer.name, url.split("/")[3]] += 1
        return self._files[url]
