"""Send messages to a chat service, through apprise. A text that is too long for the service is shortened."""

import inspect
import re
import string
from collections.abc import Callable, Iterator, Sequence
from http import HTTPStatus
from http.client import responses
from typing import TYPE_CHECKING, Any

from edgewater.errors import StopError
from edgewater.install_advice import advise_install
from edgewater.settings.secret_references import resolve_secret
from edgewater_server.alarms.definition.config_types import Receiver

from .apprise_log import LoggedFailures, capture_failures
from .failures import (
    HTTP_ANSWER_TIMEOUT_S,
    RetryLaterError,
    UnconfirmedError,
    describe_delivery_error,
    is_answer_late,
    is_connect_failure,
)
from .notification import COUNTED, SENT, Notification, Outcome

if TYPE_CHECKING:
    from apprise import Apprise

_MARKUP = re.compile(r"[@<]|\](?=\()")
"""Characters that start mentions and links in chat services, even in plain text. A zero-width space disarms them."""
_BYTES_MAX = 4000
"""The limit for all services. ntfy takes 4096 bytes, which is less than apprise assumes."""
_ESCAPED = frozenset(string.punctuation + "\n")


def send(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
    """Send all messages as one text."""
    services = load_services(receiver.places[0], receiver.folder)
    size_max = min(_BYTES_MAX, *(service.body_maxlen or _BYTES_MAX for service in services))
    lines_max = min(service.body_max_line_count or _BYTES_MAX for service in services)
    is_escaped = any(service.notify_format != "text" for service in services)

    def fits(text: str) -> bool:
        # Some services count bytes, and apprise escapes punctuation for those that take Markdown.
        size = len(text.encode())
        if is_escaped:
            size += sum(character in _ESCAPED for character in text)
        return size <= size_max and text.count("\n") < lines_max

    text, included = _shorten(messages, fits)
    with capture_failures() as failures:
        is_accepted = services.notify(body=text, body_format="text")
    if not is_accepted:
        raise _explain_failure(failures, count_targets(services))
    for index in range(len(messages)):
        yield SENT if index in included else COUNTED


def load_services(reference: str, folder: str) -> Apprise:
    """Return the services of a URL or of a reference to a secret one (see `resolve_secret()`). This sends nothing."""
    try:
        import apprise  # an optional dependency
    except ModuleNotFoundError:
        raise StopError(f"chat services need apprise; install it: {advise_install('chat')}") from None

    options: dict[str, Any] = {"http_redirects": False}
    if "service_timeout" in inspect.signature(apprise.AppriseAsset).parameters:
        # With a limit, apprise 2 sends from one pool for all receivers, and goes on after it has reported a failure.
        options["service_timeout"] = 0

    url = resolve_secret(reference, folder)
    services = apprise.Apprise(asset=apprise.AppriseAsset(**options))
    with capture_failures():  # Its complaints would quote the URL.
        if not services.add(url):
            raise StopError("apprise does not support this URL")

    if "rto=" not in url:  # With this parameter, the user has chosen a timeout.
        for service in services:
            service.socket_read_timeout = max(service.socket_read_timeout, HTTP_ANSWER_TIMEOUT_S)
    return services


def count_targets(services: Apprise) -> int:
    """Return the number of topics, channels or phones that get a message in a request of their own."""
    # A service's length counts each target once more for every retry that its URL asks for.
    return sum(len(service) // (getattr(service, "retry", 0) + 1) for service in services)


def _explain_failure(failures: LoggedFailures, targets: int) -> RetryLaterError:
    """Return the error for a message that at least one of the targets has not accepted."""
    causes = [f"HTTP status {status} {responses.get(status, '')}".strip() for status in failures.statuses]
    causes += [describe_delivery_error(error) for error in failures.errors]
    detail = f" ({', '.join(dict.fromkeys(causes))})" if causes else ""
    is_throttled = HTTPStatus.TOO_MANY_REQUESTS in failures.statuses

    # Apprise does not say which targets have the message. None has it if none could be reached.
    unreachable = sum(is_connect_failure(error) for error in failures.errors)
    if targets > 1 and unreachable < targets:
        reason = f"not all {targets} targets of the URL accepted the message{detail}; give each target its own URL"
        return UnconfirmedError(reason, is_throttled=is_throttled)
    if HTTPStatus.GATEWAY_TIMEOUT in failures.statuses or any(is_answer_late(error) for error in failures.errors):
        return UnconfirmedError(f"the chat service did not confirm the message{detail}", is_throttled=is_throttled)
    return RetryLaterError(f"the chat service did not accept the message{detail}", is_throttled=is_throttled)


def _shorten(messages: Sequence[Notification], fits: Callable[[str], bool]) -> tuple[str, set[int]]:
    """Return a text that fits, and the indexes of the messages in it. Critical alarms and starts are kept first."""
    texts = [_MARKUP.sub("\\g<0>\u200b", message.fields["text"]) for message in messages]
    if fits(whole := "\n".join(texts)):
        return whole, set(range(len(texts)))
    ranks = [(message.is_late, message.is_end, not message.is_critical) for message in messages]
    ranked = sorted(range(len(texts)), key=lambda index: ranks[index])

    def join(lines: list[str]) -> str:
        text = "\n".join(lines)
        if len(lines) < len(texts):
            text += f" ... and {len(texts) - len(lines)} more"
        return text

    count = 0
    while fits(join([texts[index] for index in ranked[: count + 1]])):
        count += 1
    if count:
        return join([texts[index] for index in sorted(ranked[:count])]), set(ranked[:count])

    # Not even one message fits.
    first = texts[ranked[0]][:_BYTES_MAX]
    while first and not fits(join([f"{first}..."])):
        first = first[:-1]
    return join([f"{first}..."]), {ranked[0]}
