"""Secrets are encrypted in the cluster state and decrypted only for use."""

import re

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ariacluster.domain.errors import InvalidInput, NotReady, Unavailable
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.task_validation import MAX_SPEC_BYTES
from ariacluster.protocol.requests import RelinkRequest, TaskCreate, TaskPatch
from ariacluster_node.state.commands import Assign
from ariacluster_node.state.credential_encryption import CredentialStore, check_stored, decrypt_text, encrypt_text
from ariacluster_node.state.log_codec import encode_snapshot
from ariacluster_node.state.snapshot import take
from tests.support.fakes.site import FakeSite, SiteNode, working
from tests.support.waiting import until

URL = "http://ada:s3cret-link@origin/file.bin"
CREATE = TaskCreate(
    url=URL, headers=["Cookie: s3cret-cookie"], options={"http-passwd": "s3cret-option", "http-user": "ada"}
)
SECRETS = (b"s3cret-link", b"s3cret-cookie", b"s3cret-option")


@pytest.fixture
async def site() -> FakeSite:
    return await FakeSite.with_nodes("ab")


@pytest.fixture
def node(site: FakeSite) -> SiteNode:
    return site.nodes["b"]


def written(node: SiteNode) -> bytes:
    """Return all bytes that the state would write to disk or send to another node."""
    state = node.replica.state
    return b"".join(encode_snapshot(take(state))) + repr(state.tasks).encode()


async def test_secrets_are_encrypted_in_state(site: FakeSite, node: SiteNode) -> None:
    proposed: list[bytes] = []
    real = node.consensus.propose

    async def propose(payload: bytes, *, timeout: float) -> None:
        proposed.append(payload)
        await real(payload, timeout=timeout)

    node.consensus.propose = propose
    task = await node.submit(CREATE, "key")
    assert (await node.submit(CREATE, "key")).id == task.id, "encryption is deterministic, so it is a repeat"
    await node.task_actions.edit(task.id, TaskPatch(headers=["Cookie: s3cret-cookie", "A: s3cret-cookie"], dir="x"))
    await node.task_actions.relink(task.id, RelinkRequest(url="http://bob:s3cret-link@origin/file.bin"), by_admin=True)
    for place in (b"".join(proposed), written(node), written(site.nodes["a"])):
        assert len(place) > 100 and not any(secret in place for secret in SECRETS)
    shown = msgspec.json.encode(await node.task_actions.edit(task.id, TaskPatch(priority="high")))
    assert not any(secret in shown for secret in SECRETS)
    known = node.task_actions.show(task.id)
    assert known.secrets == ["password of the link", "header Cookie", "header A", "http-passwd"]
    assert (known.url, known.options["http-passwd"]) == ("http://bob:***@origin/file.bin", "***")


async def test_aria2_and_origin_receive_decrypted_secrets(site: FakeSite, node: SiteNode) -> None:
    task = await node.submit(CREATE, None)
    await site.commit(Assign(task.id, 1, node.me.id, "why"))
    async with working(node):
        await until(lambda: task.id in node.downloader.jobs)
    job = node.downloader.jobs[task.id]
    assert (job.urls, list(job.headers)) == ((URL,), ["Cookie: s3cret-cookie"])
    assert job.options["http-passwd"] == "s3cret-option"


async def test_secret_of_another_cluster_is_refused(site: FakeSite, node: SiteNode) -> None:
    plain = node.credentials.decrypt(node.submissions.validate(CREATE))
    strange = CredentialStore(lambda: b"another cluster's key")
    spec = strange.encrypt(plain)
    with pytest.raises(InvalidInput, match="encrypted for another cluster"):
        node.credentials.decrypt(spec)
    own = msgspec.structs.replace(spec, headers=(), options={}, urls=("http://origin/f",))
    assert node.credentials.decrypt(own) is own
    with pytest.raises(NotReady):
        CredentialStore(lambda: None).encrypt(plain)


async def test_state_is_encrypted_for_new_cluster(node: SiteNode) -> None:
    task = await node.submit(CREATE, None)
    plain = await node.submit(TaskCreate(url="http://origin/plain"), None)
    old, new = node._key() or b"", b"new key" * 4
    there = node.credentials.reencrypt(take(node.replica.state), old, new)
    assert there.tasks[plain.id] is node.replica.state.tasks[plain.id]
    spec = CredentialStore(lambda: new).decrypt(there.tasks[task.id].spec)
    assert spec.urls == (URL,) and spec.headers == ("Cookie: s3cret-cookie",)
    assert there == node.credentials.reencrypt(take(node.replica.state), old, new), (
        "so that all members import the same"
    )
    assert node.credentials.reencrypt(there, old, new).tasks == there.tasks, "undecryptable values are unchanged"


async def test_secrets_too_large_when_encrypted_are_refused(node: SiteNode) -> None:
    with pytest.raises(InvalidInput, match="24 KB"):
        await node.submit(TaskCreate(url="http://o/f", headers=[f"H{n}: {'x' * 4000}" for n in range(5)]), None)


# -- the cipher ----------------------------------------------------------------------------------------------

KEY, OTHER = b"k" * 32, b"o" * 32


@given(text=st.text(alphabet=st.characters(exclude_categories=["Cs"], exclude_characters="\0")))
def test_encryption_is_reversible_and_deterministic(text: str) -> None:
    sealed = encrypt_text(KEY, text)
    assert re.fullmatch(r"[A-Za-z0-9_-]+", sealed)
    assert decrypt_text(KEY, sealed) == text
    assert encrypt_text(KEY, text) == sealed


@pytest.mark.parametrize("text", ["", "s3cret", "é☃" * 500])
def test_wrong_key_cannot_decrypt(text: str) -> None:
    sealed = encrypt_text(KEY, text)
    assert len(text) < 4 or text not in sealed
    assert encrypt_text(OTHER, text) != sealed
    for key, damaged in ((OTHER, sealed), (KEY, ""), (KEY, "~"), (KEY, "é"), (KEY, sealed[4:])):
        with pytest.raises(Unavailable):
            decrypt_text(key, damaged)


def test_any_changed_character_is_detected() -> None:
    sealed = encrypt_text(KEY, "s3cret")
    for place, sign in enumerate(sealed[:-1]):
        damaged = sealed[:place] + ("A" if sign != "A" else "B") + sealed[place + 1 :]
        with pytest.raises(Unavailable):
            decrypt_text(KEY, damaged)


def test_encryption_uses_a_derived_key() -> None:
    """A fixed value: existing secrets must still decrypt after an update."""
    assert decrypt_text(b"\0" * 32, encrypt_text(b"\0" * 32, "s3cret")) == "s3cret"
    assert encrypt_text(b"\0" * 32, "s3cret") == PINNED


PINNED = "UlMWlj3RbGElPmSYJQWYCpiwcUuDnQ"


def test_stored_link_must_lead_to_the_same_server() -> None:
    wanted = TaskSpec(urls=("http://me:pw@one/f",))
    check_stored(TaskSpec(urls=("http://me:~sealed@one/f",)), wanted)
    for changed in ("http://me:~sea/led@one/f", "http://me:~[@[one/f", "http://me:~x@one/g"):
        with pytest.raises(InvalidInput, match="%40"):
            check_stored(TaskSpec(urls=(changed,)), wanted)
    with pytest.raises(InvalidInput, match="24 KB"):
        check_stored(TaskSpec(urls=("http://one/" + "x" * MAX_SPEC_BYTES,)), wanted)
