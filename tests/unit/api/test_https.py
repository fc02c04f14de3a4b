"""Loading the user's certificate, at the start and after a change."""

from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from ariacluster.domain.errors import ConfigError
from ariacluster_node.api.server.https import ServerCertificate
from tests.support.servers.certificates import own_certificate


def truncate(file: Path) -> None:
    file.write_bytes(file.read_bytes()[:100])


def replace_key(file: Path) -> None:
    own_certificate(file.with_name("other.pem"))
    file.with_name("other.key").replace(file)


def encrypt(file: Path) -> None:
    key = serialization.load_pem_private_key(file.read_bytes(), None)
    encryption = serialization.BestAvailableEncryption(b"passphrase")
    file.write_bytes(key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption))


@pytest.mark.parametrize(
    ("name", "damage", "reason"),
    [
        ("node.pem", Path.unlink, "Can't read tls_cert"),
        ("node.key", Path.unlink, "Can't read tls_key"),
        ("node.pem", truncate, "complete PEM files"),
        ("node.key", truncate, "complete PEM files"),
        ("node.key", replace_key, "does not belong"),
        ("node.key", encrypt, "passphrase"),
    ],
)
async def test_unusable_files_fail_a_start_but_not_a_running_server(
    tmp_path: Path, name: str, damage: Callable[[Path], None], reason: str
) -> None:
    files = tmp_path / "node.pem", tmp_path / "node.key"
    own_certificate(files[0])
    warnings: list[str] = []
    running = ServerCertificate(*files, warnings.append)
    running.load()
    first = running.context

    damage(tmp_path / name)
    with pytest.raises(ConfigError, match=reason):
        ServerCertificate(*files, warnings.append).load()
    await running.refresh()
    await running.refresh()
    assert running.context is first
    assert [reason in warning for warning in warnings] == [True]

    own_certificate(files[0])
    await running.refresh()
    assert running.context is not first
