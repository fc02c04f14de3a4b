"""Which requests the mirror passes on, with which token, and how it changes the hub's answers."""

import pytest

from ariacluster.domain.errors import AriaClusterError, Forbidden
from ariacluster_node.extras.hub_mirror.request_paths import Subject, for_client, parse_route

HUB = "https://hub.example"


@pytest.mark.parametrize(
    ("path", "subject", "name"),
    [
        ("//org/m/resolve/main/a%20b/c", Subject.FILE, ("models", "org/m", "main", "a b/c")),
        ("/gpt2/resolve/refs%2Fpr%2F1/raw/resolve/c", Subject.FILE, ("models", "gpt2", "refs/pr/1", "raw/resolve/c")),
        ("/datasets/org/d/raw/main/c", Subject.GIT_OBJECT, ("datasets", "org/d", "main", "c")),
        ("/api/models/gpt2/tree/v1/tokenizer", Subject.METADATA, ("models", "gpt2", "v1", "tokenizer")),
        ("/org/raw/resolve/main/c", Subject.FILE, ("models", "org/raw", "main", "c")),
        ("/kernels/org/k/resolve/main/c", Subject.FILE, ("kernels", "org/k", "main", "c")),
        ("/api/models/org/commits/tree/v1", Subject.METADATA, ("models", "org/commits", "v1", "")),
        ("/api/models/org/one-token/", Subject.METADATA, ("models", "org/one-token", "main", "")),
        ("/api/datasets/org/d/parquet/default", Subject.METADATA, ("datasets", "org/d", "main", "")),
    ],
)
def test_route_names_its_repository(path: str, subject: Subject, name: tuple[str, ...]) -> None:
    route = parse_route("GET", path, HUB)
    assert (route.subject, route.name) == (subject, (HUB, *name))


@pytest.mark.parametrize(
    "path",
    [
        "/api/models/org/m/xet-read-token/main",
        "/api/models/org/m//XET-Write-Token/main",
        "/api/models/org/m/xet%2Dread%2Dtoken/main",
        "/api/models/org/m/xet-read-token%2Fmain",
        "/api/models/gpt2/xet-read-token/main",
        "/api/models/gpt2/xet-read-token%2Fmain",
        "/api/models/org%2Fm/xet-read-token/main",
        "/api/models/org/m/tree/../xet-read-token/main",
        "/api/models/org/m/tree/main/..%2F..%2Fxet-read-token",
        "/api/models/org/m/tree/main/..%5C..%5Cxet-read-token",
        "/api/spaces/org/s/jwt",
        "/api/spaces/org/s/secrets",
        "/api/settings/tokens",
        "/api/settings/raw/main/a",
        "/API/settings/raw/main/a",
        "/oauth/token",
        "/org/m/settings",
    ],
)
def test_credentials_and_accounts_are_refused(path: str) -> None:
    with pytest.raises(AriaClusterError):
        parse_route("GET", path, HUB)


@pytest.mark.parametrize("path", ["/api/models/org/m", "/api/models/org/m/commit/main", "/org/m/resolve/main/a"])
def test_only_paths_info_may_be_posted(path: str) -> None:
    assert parse_route("POST", "/api/models/org/m/paths-info/main", HUB).takes_token
    with pytest.raises(Forbidden):
        parse_route("POST", path, HUB)


def test_post_that_the_hub_may_read_as_a_write_gets_no_token() -> None:
    assert not parse_route("POST", "/api/models/org/paths-info/discussions", HUB).takes_token


@pytest.mark.parametrize(
    "path",
    [
        "/api/whoami-v2",
        "/api/models",
        "/api/models/org/m/user-access-request/pending",
        "/api/models/org/m/discussions",
        "/api/models/org/m/auth-check/write",
    ],
)
def test_stored_token_goes_only_with_questions_about_files(path: str) -> None:
    assert parse_route("GET", "/api/models/org/m/commits/main", HUB).takes_hf_token
    assert not parse_route("GET", path, HUB).takes_hf_token


def test_answer_loses_xet_and_its_links_lead_through_the_mirror() -> None:
    others = [f"{HUB}/org/m/blob/main/LICENSE", f"{HUB}.org/org/m/resolve/main/a", "xetHash"]
    answer = {"xetEnabled": True, "files": [{"xetHash": "1", "url": f"{HUB}/org/m/resolve/main/a?b"}, *others]}
    expected = {"files": [{"url": "http://nas/hf/org/m/resolve/main/a?b"}, *others]}
    assert for_client(answer, [HUB], "http://nas/hf") == expected
