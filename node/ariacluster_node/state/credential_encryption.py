"""Encrypt task secrets before they enter the log, and decrypt them for aria2 and for requests to origin servers.

The key is derived from the cluster's key: every member can decrypt the secrets, but a log, snapshot or backup doesn't
reveal them. Encryption is deterministic, so that a repeated submission is recognized.
"""

import base64
import binascii
from collections.abc import Callable
from functools import lru_cache

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from ariacluster import credential_detection
from ariacluster.domain.errors import InvalidInput, NotReady, Unavailable
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.task_validation import validate_size
from ariacluster_node.state.duplicates import identities
from ariacluster_node.state.origin_servers import origins_of
from ariacluster_node.state.snapshot import Snapshot

KEY_BYTES = 64
"""The key length of AES-256-SIV, which uses one half of the key to authenticate and the other to encrypt."""

PURPOSE = b"ariacluster secrets of tasks 1"
"""A label that enters the key derivation and the encryption, so that this key differs from others of the same cluster."""


class CredentialStore:
    """Encrypts and decrypts the secrets in task specs and settings with the cluster's key.

    The function `key` returns that key, or None while this node belongs to no cluster. The methods then raise `NotReady`.
    `check_storing` raises an error if the cluster must not store a secret now.
    """

    def __init__(self, key: Callable[[], bytes | None], check_storing: Callable[[], None] = lambda: None) -> None:
        self._key = key
        self.check_storing = check_storing

    def encrypt(self, spec: TaskSpec) -> TaskSpec:
        """Return the spec with encrypted secrets. Raises `InvalidInput` if it becomes too large or ambiguous."""
        encrypted = credential_detection.map_secrets(spec, self.encrypt_secret)
        if encrypted is not spec:
            check_stored(encrypted, spec)
        return encrypted

    def encrypt_path_keys(self, stored: TaskSpec) -> TaskSpec:
        """Return a result of `encrypt` with the passkeys in its links' paths encrypted, too. `decrypt` reverses both."""
        return credential_detection.map_plain_path_keys(stored, self.encrypt_secret)

    def decrypt(self, spec: TaskSpec) -> TaskSpec:
        """Return the spec as it was submitted. Raises `InvalidInput` if a secret can't be decrypted."""
        return credential_detection.map_secrets(spec, lambda secret: _decrypt_secret(self._own_key(), secret))

    def encrypt_secret(self, secret: str) -> str:
        """Encrypt one secret, and add the prefix that marks a value as encrypted."""
        self.check_storing()
        return _encrypt_secret(self._own_key(), secret)

    def decrypt_secret(self, secret: str) -> str:
        """Reverse `encrypt_secret`. Raises `InvalidInput` if the secret was encrypted for another cluster."""
        return _decrypt_secret(self._own_key(), secret)

    def encrypt_url(self, url: str) -> str:
        """Encrypt all of a URL but its scheme."""
        scheme, _, rest = url.partition("://")
        return f"{scheme}://{self.encrypt_secret(rest)}"

    def decrypt_url(self, url: str) -> str:
        """Reverse `encrypt_url`. Raises `InvalidInput` if that fails."""
        scheme, _, rest = url.partition("://")
        return f"{scheme}://{self.decrypt_secret(rest)}"

    def reencrypt(self, snapshot: Snapshot, old: bytes, new: bytes) -> Snapshot:
        """Return the snapshot with its secrets encrypted with another cluster's key, `new` instead of `old`.

        Secrets that can't be decrypted stay as they are. Their tasks will fail and ask the user for them.
        """

        targets = (target.partition("://") for target in snapshot.settings.notify_targets)
        notify = " ".join(f"{scheme}://{_reencrypt_secret(old, new, secret)}" for scheme, _, secret in targets)
        defaults = TaskSpec(urls=(), options=snapshot.settings.rpc_options)
        defaults = credential_detection.map_secrets(defaults, lambda secret: _reencrypt_secret(old, new, secret))
        token = snapshot.settings.hf_token and _reencrypt_secret(old, new, snapshot.settings.hf_token)
        logins = {
            server: msgspec.structs.replace(login, secret=_reencrypt_secret(old, new, login.secret))
            for server, login in snapshot.settings.logins.items()
        }
        return msgspec.structs.replace(
            snapshot,
            settings=msgspec.structs.replace(
                snapshot.settings, notify=notify, hf_token=token, rpc_options=defaults.options, logins=logins
            ),
            tasks={task_id: reencrypt_task(task, old, new) for task_id, task in snapshot.tasks.items()},
        )

    def _own_key(self) -> bytes:
        key = self._key()
        if key is None:
            raise NotReady("cluster.not_joined")
        return key


def check_stored(stored: TaskSpec, request: TaskSpec) -> None:
    """Raise `InvalidInput` if `stored`, the encrypted form of `request`, is too large, or its links lead elsewhere."""
    validate_size(stored)
    # The links are compared without their queries, because encryption changes the tokens in those.
    after, before = ({link.partition("?")[0] for link in identities(spec).values()} for spec in (stored, request))
    if origins_of(stored) != origins_of(request) or after != before:
        raise InvalidInput("input.ambiguous_login", field="url")


def reencrypt_task(task: Task, old: bytes, new: bytes) -> Task:
    """Return the task with its secrets encrypted for another cluster, see `CredentialStore.reencrypt`."""
    spec = credential_detection.map_secrets(task.spec, lambda secret: _reencrypt_secret(old, new, secret))
    return task if spec is task.spec else msgspec.structs.replace(task, spec=spec)


def _reencrypt_secret(old: bytes, new: bytes, secret: str) -> str:
    try:
        return _encrypt_secret(new, _decrypt_secret(old, secret))
    except InvalidInput:
        return secret


def _encrypt_secret(key: bytes, secret: str) -> str:
    return credential_detection.MARK + encrypt_text(key, secret)


def _decrypt_secret(key: bytes, secret: str) -> str:
    # The node that has stored the value may not have recognized it as a secret.
    if not credential_detection.is_encrypted(secret):
        return secret
    try:
        return decrypt_text(key, secret.removeprefix(credential_detection.MARK))
    except Unavailable:
        raise InvalidInput("input.foreign_secret") from None


def encrypt_text(key: bytes, text: str) -> str:
    """Encrypt `text` deterministically with AES-SIV (RFC 5297). The result has only letters, digits, `-` and `_`."""
    sealed = _cipher(key).encrypt(text.encode() or b"\0", [PURPOSE])
    return base64.urlsafe_b64encode(sealed).decode().rstrip("=")


def decrypt_text(key: bytes, sealed: str) -> str:
    """Reverse `encrypt_text`. Raise `Unavailable` if `sealed` is damaged or was encrypted with another key."""
    try:
        data = base64.b64decode(sealed + "=" * (-len(sealed) % 4), altchars=b"-_", validate=True)
        text = _cipher(key).decrypt(data, [PURPOSE])
    except InvalidTag, binascii.Error, ValueError:
        raise Unavailable("input.wrong_key") from None
    return "" if text == b"\0" else text.decode()


@lru_cache(maxsize=4)
def _cipher(key: bytes) -> AESSIV:
    return AESSIV(HKDF(algorithm=SHA256(), length=KEY_BYTES, salt=None, info=PURPOSE).derive(key))
