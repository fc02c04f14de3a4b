"""Encrypt task secrets before they enter the log, and decrypt them for aria2 and for requests to origin servers.

The key is derived from the cluster's key: every member can decrypt the secrets, but a log, snapshot or backup doesn't
reveal them. Encryption is deterministic, so that a repeated submission is recognized.
"""

from collections.abc import Callable

import msgspec
import structlog

from ariacluster.domain import credentials as domain
from ariacluster.domain import task_validation
from ariacluster.domain.errors import AriaClusterError, InvalidInput, NotReady, Unavailable
from ariacluster.domain.snapshot import Snapshot
from ariacluster.domain.task import Task, TaskSpec
from ariacluster_node.ports.network import OriginProbe, Probe
from ariacluster_node.ports.system import SecretCipher

log = structlog.get_logger()


class CredentialStore:
    """`key` returns the cluster's key, or None while this node belongs to no cluster."""

    def __init__(self, cipher: SecretCipher, key: Callable[[], bytes | None]) -> None:
        self._cipher = cipher
        self._key = key

    def encrypt(self, spec: TaskSpec) -> TaskSpec:
        """Return the spec with encrypted secrets. Raises `InvalidInput` if it becomes too large or ambiguous."""
        encrypted = domain.map_secrets(spec, lambda secret: self._encrypt_secret(self._own_key(), secret))
        if encrypted is not spec:
            task_validation.check_stored(encrypted, spec)
        return encrypted

    def decrypt(self, spec: TaskSpec) -> TaskSpec:
        """Return the spec as it was submitted. Raises `InvalidInput` if a secret can't be decrypted."""
        return domain.map_secrets(spec, lambda secret: self._decrypt_secret(self._own_key(), secret))

    def encrypt_url(self, url: str) -> str:
        """Encrypt all of a URL but its scheme."""
        scheme, _, rest = url.partition("://")
        return f"{scheme}://{self._encrypt_secret(self._own_key(), rest)}"

    def decrypt_url(self, url: str) -> str:
        """Reverse `encrypt_url`. Raises `InvalidInput` if that fails."""
        scheme, _, rest = url.partition("://")
        return f"{scheme}://{self._decrypt_secret(self._own_key(), rest)}"

    def reencrypt(self, snapshot: Snapshot, old: bytes, new: bytes) -> Snapshot:
        """Return the snapshot with its secrets encrypted for another cluster. Secrets that can't be decrypted stay as
        they are; their tasks will fail and ask for them."""

        def convert(secret: str) -> str:
            try:
                return self._encrypt_secret(new, self._decrypt_secret(old, secret))
            except InvalidInput:
                return secret

        def convert_row(task: Task) -> Task:
            spec = domain.map_secrets(task.spec, convert)
            return task if spec is task.spec else msgspec.structs.replace(task, spec=spec)

        targets = (target.partition("://") for target in snapshot.settings.notify_targets)
        notify = " ".join(f"{scheme}://{convert(secret)}" for scheme, _, secret in targets)
        return msgspec.structs.replace(
            snapshot,
            settings=msgspec.structs.replace(snapshot.settings, notify=notify),
            tasks={task_id: convert_row(task) for task_id, task in snapshot.tasks.items()},
        )

    def _own_key(self) -> bytes:
        key = self._key()
        if key is None:
            raise NotReady("cluster.not_joined")
        return key

    def _encrypt_secret(self, key: bytes, secret: str) -> str:
        return domain.MARK + self._cipher.encrypt(key, secret)

    def _decrypt_secret(self, key: bytes, secret: str) -> str:
        if not domain.is_encrypted(secret):  # it was stored before it counted as a secret
            return secret
        try:
            return self._cipher.decrypt(key, secret.removeprefix(domain.MARK))
        except Unavailable:
            raise InvalidInput("input.foreign_secret") from None


class DecryptingOriginProbe:
    """An `OriginProbe` that decrypts the credentials of a task before it asks its servers."""

    def __init__(self, origins: OriginProbe, secrets: CredentialStore) -> None:
        self._origins = origins
        self._secrets = secrets

    async def probe(
        self, spec: TaskSpec, *, skip_head: bool = False, local_servers: tuple[str, ...] = ()
    ) -> Probe | None:
        try:
            return await self._origins.probe(
                self._secrets.decrypt(spec), skip_head=skip_head, local_servers=local_servers
            )
        except AriaClusterError as error:
            log.info("origin check skipped", reason=error.detail)
            return None

    async def is_unreachable(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = ()) -> bool:
        return await self._origins.is_unreachable(spec, local_servers=local_servers)
