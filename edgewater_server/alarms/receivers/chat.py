"""Send messages to a chat service, through apprise. A text that is too long for the service is shortened."""

from __future__ import annotations

import logging
import re
import string
from collections.abc import Callable, Iterator, Sequence

from edgewater.errors import StopError
from edgewater.install_advice import advise_install
from edgewater.settings.secret_references import resolve_secret
from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.delivery.notification import COUNTED, SENT, Notification, Outcome

__all__ = ["send"]

_MARKUP = re.compile(r"[@<]|\](?=\()")
"""Characters that start mentions and links in chat services, even in plain text. A zero-width space disarms them."""
_BYTES_MAX = 4000
"""The limit for all services. ntfy takes 4096 bytes, which is less than apprise assumes."""
_ESCAPED = frozenset(string.punctuation + "\n")


def send(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
    """Send all messages as one text."""
    try:
        import apprise  # an optional dependency
    except ModuleNotFoundError:
        raise StopError(f"chat services need apprise; install it: {advise_install('chat')}") from None

    # They would log the URLs, which contain secrets.
    logging.getLogger("apprise").disabled = True
    logging.getLogger("urllib3").setLevel(logging.CRITICAL)
    services = apprise.Apprise(asset=apprise.AppriseAsset(http_redirects=False))
    if not services.add(resolve_secret(receiver.places[0])):
        raise StopError("apprise does not support this URL")

    size_max = min(_BYTES_MAX, *(service.body_maxlen or _BYTES_MAX for service in services))
    lines_max = min(service.body_max_line_count or _BYTES_MAX for service in services)
    is_escaped = any(service.notify_format != apprise.NotifyFormat.TEXT for service in services)

    def fits(text: str) -> bool:
        # Some services count bytes, and apprise escapes punctuation for those that take Markdown.
        size = len(text.encode())
        if is_escaped:
            size += sum(character in _ESCAPED for character in text)
        return size <= size_max and text.count("\n") < lines_max

    text, included = _shorten(messages, fits)
    if not services.notify(body=text, body_format=apprise.NotifyFormat.TEXT):
        raise StopError("the chat service did not accept the message")
    for index in range(len(messages)):
        yield SENT if index in included else COUNTED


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
