"""Send messages to a chat service, through apprise."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator, Sequence

from edgewater.errors import StopError
from edgewater_server.alarms.config_types import Receiver, resolve_secret
from edgewater_server.alarms.notification import SENT, Notification, Outcome

_CHAT_MARKUP = re.compile(r"[@<]|\](?=\()")
"""Characters that start mentions and links in chat services, even in plain text. A zero-width space disarms them."""


__all__ = ["send"]


def send(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
    """Send all messages as one text."""
    text = "\n".join(message.fields["text"] for message in messages)
    try:
        import apprise  # an optional dependency
    except ModuleNotFoundError:
        raise StopError("chat services need apprise; install it: pip install 'edgewater[chat]'") from None
    logging.getLogger("apprise").disabled = True  # It would log the URLs, which contain secrets.
    service = apprise.Apprise(asset=apprise.AppriseAsset(http_redirects=False))
    for url in receiver.places:
        if not service.add(resolve_secret(url)):
            raise StopError("apprise does not support this URL")
    if not service.notify(body=_CHAT_MARKUP.sub("\\g<0>\u200b", text), body_format=apprise.NotifyFormat.TEXT):
        raise StopError("the chat service did not accept the message")
    yield from [SENT] * len(messages)
