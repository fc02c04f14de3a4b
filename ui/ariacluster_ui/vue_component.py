"""The NiceGUI element behind all our Vue components, and the life cycle of their events.

Each event is a numbered request that gets exactly one answer. `frontend/src/requests.js` is the browser's side: it shows
that the request is under way, and sends it again after a lost connection.
"""

import inspect
import re
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, Self

import msgspec
import structlog
from nicegui import Client, ui

from ariacluster.domain.errors import AriaClusterError
from ariacluster_ui.i18n import translate

log = structlog.get_logger()

Result = dict[str, Any] | None
"""The data that a handler returns to the component that has sent the event."""

Handler = Callable[[Any], Awaitable[Result] | Result]
"""Handles the argument of an event. The user sees any `AriaClusterError` that it raises: at its field, or else as a toast."""

REMEMBERED_REQUESTS = 100
"""How many of a component's latest requests are recognized if they arrive again. Only unanswered ones are sent again."""

_FORM_FIELD = re.compile(r"(?:(?:defaults|changes|options)\.)*([\w-]*)")
"""Matches the path of a field in a request to the node. The group is the name of that field in our forms."""


class VueComponent(ui.element, component="vue_component.js"):
    """A NiceGUI element drawn by the Vue component that `frontend/src/components.js` exports under the subclass's name.

    Components read the state of the cluster from `state.js`; props are only for what differs from place to place.
    """

    def __init__(self, **props: Any) -> None:
        super().__init__()
        self.props.update(props, component=type(self).__name__)
        self._seen_requests: deque[object] = deque(maxlen=REMEMBERED_REQUESTS)

    def on_action(self, event: str, handler: Handler) -> Self:
        """Handle an event that the user causes. It runs once, and is shown as under way until the handler ends."""
        return self._on_request(event, handler, is_action=True)

    def on_query(self, event: str, handler: Handler) -> Self:
        """Handle an event that the component sends by itself, for example to load its data."""
        return self._on_request(event, handler, is_action=False)

    def _on_request(self, event: str, handler: Handler, *, is_action: bool) -> Self:
        client = self.client

        async def handle(request: Any) -> None:
            number = request.args["number"]
            if number in self._seen_requests:
                return  # NiceGUI repeats the answer by itself if the browser has missed it.
            self._seen_requests.append(number)
            answer: dict[str, Any] = {"type": "answer", "number": number}
            try:
                answer |= await _outcome_of(handler, request.args["argument"])
            finally:
                send(client, answer)

        source = to_javascript({"owner": self.html_id, "event": event, "isAction": is_action})
        return self.on(event, handle, js_handler=f"(...args) => ariacluster.request(emit, {source}, ...args)")


async def _outcome_of(handler: Handler, argument: Any) -> dict[str, Any]:
    """Run a handler, and return its `result` or its `error` for the browser."""
    try:
        result = handler(argument)
        return {"result": await result if inspect.isawaitable(result) else result}
    except AriaClusterError as error:
        return {"error": error_row(error)}
    except Exception:
        log.exception("an action has failed")
        return {"error": error_row(AriaClusterError("action.failed"))}


def error_row(error: AriaClusterError) -> dict[str, str]:
    """Return an error for the browser: its sentence in the visitor's language, its form field or "", and its code."""
    field = _FORM_FIELD.findall(error.field or "")[0]
    return {"text": translate(error.message), "field": field, "code": error.code}


def send(client: Client, message: dict[str, Any]) -> None:
    """Send a message to a tab. In the browser, the `onMessage` handler for the message's `type` gets it."""
    if not client.is_deleted:
        client.run_javascript(f"ariacluster.receive({to_javascript(message)})")


def to_javascript(value: Any) -> str:
    """Encode as JSON that is also valid JavaScript."""
    return msgspec.json.encode(value).decode().replace("\u2028", "\\u2028").replace("\u2029", "\\u2029")
