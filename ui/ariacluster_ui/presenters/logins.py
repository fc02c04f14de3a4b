"""The logins that the cluster remembers for download servers, as rows and texts for the browser."""

from typing import Any

from ariacluster.domain.causes import Cause, causes_in, details_of
from ariacluster.domain.settings import ClusterSettings
from ariacluster.messages import as_message, message


def login_rows(settings: ClusterSettings) -> list[dict[str, Any]]:
    """Return a row for each remembered login. `saved` is in seconds since the epoch."""
    return [
        {"server": server, "header": login.header, "saved": login.saved_at / 1000, "refused_link": login.refused_link}
        for server, login in settings.logins.items()
    ]


def refusal_in(text: object) -> str:
    """Return the message that a server has refused its remembered login, if `text` says so; else an empty string.

    `text` is a message, or one that is nested in the API's form. Unlike the node's message, the result names no commands,
    because the web app has buttons instead.
    """
    whole = as_message(text)
    values = details_of(whole) if Cause.LOGIN_WITHHELD in causes_in(whole) else {}
    return message("logins.refused", server=values.get("server"), link=values["link"]) if "link" in values else ""
