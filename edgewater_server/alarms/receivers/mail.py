"""Send messages by mail."""

from __future__ import annotations

import functools
import smtplib
import ssl
from collections.abc import Iterator, Sequence
from email.message import EmailMessage
from email.utils import format_datetime
from typing import Any

from edgewater.system.listen_addresses import is_loopback
from edgewater_server.alarms.config_types import Receiver, resolve_secret
from edgewater_server.alarms.notification import SENT, Notification, Outcome

from .failures import TIMEOUT_S

__all__ = ["send"]


def send(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
    """Send all messages as one mail."""
    settings = receiver.mail
    text = "\n".join(message.fields["text"] for message in messages)
    mail = EmailMessage()
    mail["From"] = settings["from"]
    mail["To"] = ", ".join(receiver.places)
    first = " ".join(messages[0].fields["text"].split())
    mail["Date"] = format_datetime(messages[-1].made_at)
    mail["Subject"] = first if len(messages) == 1 else f"{len(messages)} alarms: {first}"
    mail["Message-ID"] = f"<{messages[0].id}-{len(messages)}@edgewater>"
    mail.set_content(text)
    host, _, port = settings["server"].partition(":")
    # Verify the server's certificate before sending it a password. Without a password, unverified encryption is better
    # than none.
    context = ssl.create_default_context() if "user" in settings and not is_loopback(host) else None
    connect: Any = functools.partial(smtplib.SMTP_SSL, context=context) if port == "465" else smtplib.SMTP
    with connect(host, int(port or 587), timeout=TIMEOUT_S) as server:
        server.ehlo()
        if port != "465" and (context is not None or server.has_extn("starttls")):
            server.starttls(context=context)
        if "user" in settings:
            server.login(settings["user"], resolve_secret(settings.get("password", "")))
        server.send_message(mail)
    yield from [SENT] * len(messages)
