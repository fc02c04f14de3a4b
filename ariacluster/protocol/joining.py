"""Request and response of `POST /cluster/join`."""

from typing import Annotated, Any, Literal

import msgspec


class JoinBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request that this node join another cluster. Send it without `confirm` first."""

    target: Annotated[str, msgspec.Meta(max_length=1000)] = ""
    """`HOST[:PORT]` of a node in the other cluster, or an invitation. Empty: the only other cluster on the network."""
    confirm: str = ""
    """The `confirm` of the question that the user has answered with yes."""


class JoinResource(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a request to join. Nothing has moved unless `outcome` is `joined`."""

    outcome: Literal["joined", "question", "elsewhere", "code"]
    """The result: `joined`, `question`, `elsewhere` or `code`.

    For `question`, show the sentences, and repeat the request with `confirm`. `elsewhere` means that the other cluster has to
    move instead. For `code`, show the sentences and `command`, and repeat the request until an admin of the other cluster has
    run it.
    """
    sentences: list[str]
    """The result or question for the user, in English. `sentence_codes` and `sentence_values` have it for translation."""
    sentence_codes: list[str]
    sentence_values: list[dict[str, Any]]
    confirm: str = ""
    """For `question`: the value to send back if the user answers with yes."""
    command: str = ""
    """For `elsewhere` and `code`: the command that the owner of `machine` has to run there."""
    machine: str = ""
