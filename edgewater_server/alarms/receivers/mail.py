"""Send messages by mail. Each recipient gets a mail of its own, so that the server accepts or refuses it as a whole."""

from __future__ import annotations

import base64
import contextlib
import email.policy
import smtplib
import ssl
import threading
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from email.header import Header
from email.message import EmailMessage
from email.utils import format_datetime
from zoneinfo import ZoneInfo

from edgewater.errors import StopError
from edgewater.settings.secret_references import resolve_secret
from edgewater.system.network.listen_addresses import is_loopback
from edgewater.system.zone_rules import load_zone
from edgewater_server.alarms.definition.config_types import Receiver, sanitize_field
from edgewater_server.alarms.delivery.notification import SENT, Notification, Outcome

from .addresses import MailServer, parse_mail_server
from .failures import TIMEOUT_S
from .tls import make_tls_context

__all__ = ["send"]

_SUBJECT_CHARACTERS_MAX = 200
_LOGGED_IN = 235
_CONTINUE_LOGIN = 334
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
        with _connections, _connect(receiver) as client:
            client.send_message(mail)
    except smtplib.SMTPRecipientsRefused as error:
        (response,) = error.recipients.values()
        raise StopError(f"the mail server refuses the address: {_format_response(*response)}") from None
    except smtplib.SMTPAuthenticationError as error:
        # The server's text may repeat the command, which has the password.
        raise StopError(f"the mail server refuses the user or password ({error.smtp_code})") from None
    except smtplib.SMTPResponseException as error:
        response_text = _format_response(error.smtp_code, error.smtp_error)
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
        "device": f"{fields['name']} ({fields['device']})" if has_name else fields["device"],
        "site": fields["site"],
        "started": _format_time(fields["since"], zone),
        "ended": _format_time(fields["until"], zone),
    }
    lines = [f"  {label}: {sanitize_field(value)}" for label, value in facts.items() if value]
    return "\n".join([f"Alarm {fields['number']}", *lines])


def _format_time(iso_time: str, zone: ZoneInfo | None) -> str:
    return f"{datetime.fromisoformat(iso_time).astimezone(zone):%Y-%m-%d %H:%M:%S %Z}" if iso_time else ""


@contextlib.contextmanager
def _connect(receiver: Receiver) -> Iterator[smtplib.SMTP]:
    url = resolve_secret(receiver.mail["server"])
    server = parse_mail_server(url)
    user = resolve_secret(receiver.mail.get("user", "")) or server.user
    # Verify the server's certificate before sending it a password. Without a password, unverified encryption is better
    # than none.
    is_verified = receiver.ca_file or ((user or url.lower().startswith("smtps:")) and not is_loopback(server.host))
    context = make_tls_context(receiver) if is_verified else None

    with contextlib.closing(_open(server, context)) as client:
        client.ehlo_or_helo_if_needed()
        if not server.is_tls and (context is not None or client.has_extn("starttls")):
            client.starttls(context=context)
            client.ehlo_or_helo_if_needed()
        if user:
            _log_in(client, user, resolve_secret(receiver.mail.get("password", "")) or server.password)
        yield client
        with contextlib.suppress(OSError):  # The mail is accepted, so a failure now must not cause a duplicate.
            client.quit()


def _open(server: MailServer, context: ssl.SSLContext | None) -> smtplib.SMTP:
    if server.is_tls:
        return smtplib.SMTP_SSL(server.host, server.port, timeout=TIMEOUT_S, context=context)
    return smtplib.SMTP(server.host, server.port, timeout=TIMEOUT_S)


def _log_in(client: smtplib.SMTP, user: str, password: str) -> None:
    """Log in. smtplib can send only ASCII, whereas RFC 4616 specifies UTF-8."""

    def encode(text: str) -> str:
        return base64.b64encode(text.encode(errors="surrogateescape")).decode()

    mechanisms = client.esmtp_features.get("auth", "").upper().split()
    if (user + password).isascii() and {"PLAIN", "LOGIN", "CRAM-MD5"}.intersection(mechanisms):
        client.login(user, password)
        return

    if "PLAIN" in mechanisms:
        code, text = client.docmd("AUTH", "PLAIN " + encode(f"\0{user}\0{password}"))
    elif "LOGIN" in mechanisms:
        code, text = client.docmd("AUTH", "LOGIN")
        for answer in (user, password):
            if code == _CONTINUE_LOGIN:
                code, text = client.docmd(encode(answer))
    else:
        raise StopError("the mail server offers no login with a password (AUTH PLAIN or LOGIN); check its port")
    if code != _LOGGED_IN:
        raise smtplib.SMTPAuthenticationError(code, text)


def _format_response(code: int, text: bytes | str) -> str:
    return f"{code} {sanitize_field(text.decode(errors='replace') if isinstance(text, bytes) else text)}"
