"""Send messages by mail. Each recipient gets a mail of its own, so that the server accepts or refuses it as a whole."""

import email.policy
import smtplib
import threading
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from email.header import Header
from email.message import EmailMessage
from email.utils import format_datetime
from zoneinfo import ZoneInfo

from edgewater.errors import StopError
from edgewater.protocol.names import label_device
from edgewater.system.zone_rules import load_zone
from edgewater_server.alarms.definition.config_types import Receiver, sanitize_field

from .notification import SENT, Notification, Outcome
from .smtp_client import connect, format_response

_SUBJECT_CHARACTERS_MAX = 200
_PERMANENT_FAILURE = 500
_connections = threading.BoundedSemaphore(3)
"""Mail services limit the concurrent connections of an account; Microsoft 365 allows three."""


class _Subject(str):
    """A header that keeps its text. The email package would decode the parts that look like RFC 2047 encoded words."""

    __slots__ = ()
    name = "Subject"

    def fold(self, *, policy: email.policy.Policy) -> str:
        charset = "us-ascii" if self.isascii() and "=?" not in self else "utf-8"
        encoded = Header(str(self), charset, header_name=self.name).encode(linesep=policy.linesep)
        return f"{self.name}: {encoded}{policy.linesep}"


def send(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
    """Send all messages as one mail."""
    mail = _build_mail(receiver, messages)
    outcome = SENT
    try:
        with _connections, connect(receiver) as client:
            client.send_message(mail)
    except smtplib.SMTPRecipientsRefused as error:
        (response,) = error.recipients.values()
        raise StopError(f"the mail server refuses the address: {format_response(receiver, *response)}") from None
    except smtplib.SMTPAuthenticationError as error:
        response_text = format_response(receiver, error.smtp_code, error.smtp_error)
        raise StopError(f"the mail server refuses the login: {response_text}") from None
    except smtplib.SMTPResponseException as error:
        response_text = format_response(receiver, error.smtp_code, error.smtp_error)
        if not isinstance(error, smtplib.SMTPDataError) or error.smtp_code < _PERMANENT_FAILURE:
            raise StopError(f"the mail server answers {response_text}") from None
        outcome = Outcome(f"refused with {response_text}", is_refusal=True)
    except smtplib.SMTPNotSupportedError as error:
        raise StopError(f"the mail server cannot be used: {error}") from None
    yield from [outcome] * len(messages)


def _build_mail(receiver: Receiver, messages: Sequence[Notification]) -> EmailMessage:
    mail = EmailMessage(email.policy.default.clone(cte_type="7bit"))
    mail["From"] = receiver.mail["from"]
    mail["To"] = receiver.places[0]
    mail["Date"] = format_datetime(max(message.made_at for message in messages))
    first = " ".join(messages[0].fields["text"].split())[:_SUBJECT_CHARACTERS_MAX]
    mail["Subject"] = _Subject(first if len(messages) == 1 else f"{len(messages)} alarms: {first}")
    mail["Message-ID"] = f"<{messages[0].id}-{len(messages)}@edgewater>"
    mail["Auto-Submitted"] = "auto-generated"  # RFC 3834: this prevents out-of-office replies.

    paragraphs = ["\n".join(message.fields["text"] for message in messages)]
    last_fields = {message.number: message.fields for message in messages if message.number}
    paragraphs += [_describe_alarm(fields, receiver.mail.get("timezone", "")) for fields in last_fields.values()]
    if console_url := receiver.mail.get("console_url"):
        paragraphs.append(f"All alarms: {console_url.rstrip('/')}/alarms.html")
    mail.set_content("\n\n".join(paragraphs))
    return mail


def _describe_alarm(fields: Mapping[str, str], timezone: str) -> str:
    """Return the facts about an alarm, one on each line. Without `timezone`, times are in the machine's zone."""
    zone = load_zone(timezone) if timezone else None
    has_name = fields["name"] not in ("", fields["device"])
    facts = {
        "rule": fields["alarm"],
        "severity": fields["severity"],
        "device": f"{fields['name']} ({fields['device']})" if has_name else label_device(fields["device"]),
        "site": fields["site"],
        "started": _format_time(fields["since"], zone),
        "ended": _format_time(fields["until"], zone),
    }
    lines = [f"  {label}: {sanitize_field(value)}" for label, value in facts.items() if value]
    return "\n".join([f"Alarm {fields['number']}", *lines])


def _format_time(iso_time: str, zone: ZoneInfo | None) -> str:
    return f"{datetime.fromisoformat(iso_time).astimezone(zone):%Y-%m-%d %H:%M:%S %Z}" if iso_time else ""
