"""Get the manifests with which the hub offers GGUF models to Ollama, and find the blobs that they list.

A manifest counts as a commit of its repository: its digest is the id, its tag a ref, and its blobs are the files. So the
hub mirror downloads, keeps and evicts blobs like any other file. Source: the OCI Image Manifest Specification.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Annotated

import msgspec

from ariacluster.domain.errors import AriaClusterError, ListingFailed, NotFound
from ariacluster.domain.hub_links import HubFolder
from ariacluster.domain.listing import Entry
from ariacluster_node.extras.hub_mirror.catalog import HubCatalog
from ariacluster_node.extras.hub_mirror.downloads import HubMirrorDownloads
from ariacluster_node.extras.hub_mirror.hub_client import Caller, HubClient
from ariacluster_node.extras.hub_mirror.known_models import Commit, KnownModels
from ariacluster_node.state.cluster_state import drop_oldest
from ariacluster_node.system.clock import Clock

MEDIA_TYPE = "application/vnd.docker.distribution.manifest.v2+json"

MAX_MANIFEST_BYTES = 8_192
"""A manifest is stored in its task, so it must be small. Those of the hub have about 1 kB."""

MAX_RECENT_BLOBS = 1_000
"""The most blobs of which the node remembers a manifest that the cluster may not have stored yet."""

MAX_SMALL_BLOB_BYTES = 1_000_000
"""Templates, parameters and licenses are smaller than this, and weights are larger."""

KEEP_WAIT_S = 2.0
"""Seconds for which a request waits until the download of its small blobs has been added."""

_FILE_NAMES = {
    "application/vnd.ollama.image.model": "model-{}.gguf",
    "application/vnd.ollama.image.projector": "mmproj-{}.gguf",
}
"""The names under which blobs are saved, by media type. Each gets the start of its digest."""


class _Blob(msgspec.Struct, rename="camel"):
    digest: Annotated[str, msgspec.Meta(pattern=r"\Asha256:[0-9a-f]{64}\Z")]
    size: Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]
    media_type: str = ""


class _Manifest(msgspec.Struct):
    layers: Annotated[list[_Blob], msgspec.Meta(min_length=1)]
    config: _Blob | None = None


@dataclass
class OllamaManifests:
    """Asks the hub's registry, or uses the stored manifests. The methods raise the errors of `HubCatalog`."""

    hub_client: HubClient
    catalog: HubCatalog
    known: KnownModels
    downloads: HubMirrorDownloads
    clock: Clock
    _recent: dict[tuple[str, Caller], Commit] = field(default_factory=dict, init=False)
    """The manifests that the hub has sent, by the link of each blob and by their caller."""

    async def manifest(self, name: HubFolder, tag: str, user_agent: str, caller: Caller) -> Commit:
        """Return the manifest of a tag, such as `Q4_K_M`. The hub adds fields for the `user_agent` of llama.cpp."""
        # No branch has a colon in its name, so a manifest never stands in for a branch.
        ref = f":{tag.lower()}"

        async def from_hub() -> Commit:
            headers = (("Accept", MEDIA_TYPE), ("User-Agent", user_agent))
            body = await self.hub_client.read(f"{name.hub}/v2/{name.id}/manifests/{tag}", name.hub, caller, headers)
            commit = _commit_of(name, body)._replace(
                refs={ref: self.clock.now()}, is_from_hub=True, is_public=not caller.is_user
            )
            # Blobs that need a caller's own token must not be kept.
            if not caller.own_token:
                self._recent |= {(file.url, caller): commit for file in commit.files.values()}
                drop_oldest(self._recent, MAX_RECENT_BLOBS)
            return commit

        async def stored() -> Commit | None:
            commits = [commit for commit in self._stored(name, caller) if ref in commit.refs]
            for commit in sorted(commits, key=lambda commit: -commit.refs[ref]):
                if await self.known.at_home(commit.repository, [weights_of(commit)]):
                    return commit
            return None

        return await self.catalog.from_hub_or_stored(("manifest", name, tag, user_agent), from_hub, stored, caller)

    async def keep_if_at_home(self, commit: Commit, caller: Caller) -> None:
        """Call `keep` if the cluster has a manifest's weights. An Ollama that has them, too, asks for nothing else."""
        if not caller.own_token and await self.known.at_home(commit.repository, [weights_of(commit)]):
            await self.keep(commit, caller)

    async def keep(self, commit: Commit, caller: Caller) -> None:
        """Have a manifest recorded and its small blobs stored with its model, so that a later pull needs no hub.

        Ollama doesn't ask for the blobs that it has from other models, but the next Ollama may lack them.
        """
        if not (commit.is_from_hub and commit.manifest):
            return
        weights = weights_of(commit)
        small = [file for file in commit.files.values() if file != weights and (file.size or 0) < MAX_SMALL_BLOB_BYTES]
        # The pull works without this, for example if no disk has room.
        with suppress(AriaClusterError, TimeoutError):
            async with asyncio.timeout(KEEP_WAIT_S):
                at_home = await self.known.at_home(commit.repository, small)
                # The copy of another model doesn't count, because it goes when that model does.
                lacking = [
                    file
                    for file in small
                    if file.url not in at_home or not await self.known.places_of(commit.repository, file)
                ]
                await self.downloads.add(commit, lacking, caller)
        self.downloads.remember(commit, weights)

    async def find_blob(self, name: HubFolder, digest: str, caller: Caller) -> tuple[Commit, str]:
        """Return a commit of the named repository that has the blob `sha256:…`, and the blob's path in it.

        A digest is no permission, so this raises `NotFound` unless the hub has listed it in a manifest or in the main branch.
        """
        recent = self._recent.get((_link_of(name, digest), caller))
        manifests = [recent] if recent else self._stored(name, caller)
        for commit in manifests:
            if path := _path_of(digest, commit):
                return commit, path
        commit = await self.catalog.whole_commit(name, caller)
        if path := _path_of(digest, commit):
            # A gated repository lists its files for everybody, so the hub must also be ready to send this one.
            await self.catalog.find_file(commit.repository._replace(path=path), caller)
            return commit, path
        raise NotFound("hub_mirror.no_blob")

    def _stored(self, name: HubFolder, caller: Caller) -> list[Commit]:
        records = self.known.mirror_records(name) if caller.is_user else self.known.public_records(name)
        commits = []
        for stored, _, _ in records:
            # An ordinary commit has no manifest, which counts as a malformed one.
            with suppress(ListingFailed):
                commits.append(_commit_of(name, stored.manifest.encode())._replace(refs=stored.refs))
        return commits


def _commit_of(name: HubFolder, text: bytes) -> Commit:
    """Return the commit that a manifest stands for. Raises `ListingFailed`."""
    if len(text) > MAX_MANIFEST_BYTES:
        raise ListingFailed("listing.too_large")
    try:
        manifest, decoded = msgspec.json.decode(text, type=_Manifest), text.decode()
    except msgspec.MsgspecError, UnicodeError, RecursionError:
        raise ListingFailed("listing.malformed") from None
    files = {}
    for blob in filter(None, (*manifest.layers, manifest.config)):
        digits = blob.digest.removeprefix("sha256:")
        path = _FILE_NAMES.get(blob.media_type, "blob-{}").format(digits[:12])
        files[path] = Entry(path=path, url=_link_of(name, blob.digest), size=blob.size, checksum=f"sha-256={digits}")
    return Commit(name._replace(revision=sha256(text).hexdigest()), files, manifest=decoded)


def weights_of(commit: Commit) -> Entry:
    """Return the largest blob of a manifest."""
    return max(commit.files.values(), key=lambda file: file.size or 0)


def _link_of(name: HubFolder, digest: str) -> str:
    return f"{name.hub}/v2/{name.id}/blobs/{digest}"


def _path_of(digest: str, commit: Commit) -> str:
    """Return the path of the commit's file with the digest `sha256:…`; empty if it has none."""
    checksum = digest.replace("sha256:", "sha-256=")
    return next((path for path, file in commit.files.items() if file.checksum == checksum), "")
