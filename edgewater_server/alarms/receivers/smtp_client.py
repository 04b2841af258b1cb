"""Talk to a mail server: connect, log in, wait for a mail's confirmation, and quote the server's answers safely."""

import base64
import contextlib
import re
import smtplib
import ssl
from collections.abc import Iterator
from typing import Any

from edgewater.errors import StopError
from edgewater.settings.secret_references import resolve_secret
from edgewater.system.network.listen_addresses import is_loopback
from edgewater_server.alarms.definition.addresses import MailServer, parse_mail_server
from edgewater_server.alarms.definition.config_types import Receiver, sanitize_field

from .failures import TIMEOUT_S, UnconfirmedError
from .tls import make_tls_context

CONFIRMATION_TIMEOUT_S = 120.0
"""A server may scan a mail before it confirms it. The other steps get less time, as all mails share few connections."""
_LOGGED_IN = 235
_CONTINUE_LOGIN = 334
_SEND_CONTENT = 354
_BASE64_WORD = re.compile(r"[A-Za-z0-9+/]{8,}")


class _Client(smtplib.SMTP):
    """Waits longer for the answer to a mail's final dot, and keeps the first refusal of a password."""

    login_refusal: smtplib.SMTPAuthenticationError | None = None
    _last_code = 0

    def getreply(self) -> tuple[int, bytes]:
        if self._last_code != _SEND_CONTENT or self.sock is None:
            self._last_code, text = super().getreply()
            return self._last_code, text

        self.sock.settimeout(CONFIRMATION_TIMEOUT_S)
        try:
            self._last_code, text = super().getreply()
        except smtplib.SMTPServerDisconnected:
            raise UnconfirmedError("the mail server got the mail, but did not confirm it") from None
        self.sock.settimeout(TIMEOUT_S)
        return self._last_code, text

    def auth(self, mechanism: str, authobject: Any, *, initial_response_ok: bool = True) -> tuple[int, bytes]:
        try:
            return super().auth(mechanism, authobject, initial_response_ok=initial_response_ok)
        except smtplib.SMTPAuthenticationError as error:
            if mechanism != "CRAM-MD5":  # Some servers offer it, but refuse it for every password.
                self.login_refusal = self.login_refusal or error
            raise


class _TlsClient(_Client, smtplib.SMTP_SSL):
    """The same client, for a connection that starts with TLS."""


@contextlib.contextmanager
def connect(receiver: Receiver) -> Iterator[smtplib.SMTP]:
    """Connect to the mail server of `receiver`, and log in if it has a user."""
    url = resolve_secret(receiver.mail["server"], receiver.folder)
    server = parse_mail_server(url)
    user, password = _read_login(receiver)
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
            _log_in(client, user, password)
        yield client
        with contextlib.suppress(OSError):  # The mail is accepted, so a failure now must not cause a duplicate.
            client.quit()


def _open(server: MailServer, context: ssl.SSLContext | None) -> _Client:
    if server.is_tls:
        return _TlsClient(server.host, server.port, timeout=TIMEOUT_S, context=context)
    return _Client(server.host, server.port, timeout=TIMEOUT_S)


def _read_login(receiver: Receiver) -> tuple[str, str]:
    """Return the user and the password, which are empty if no login is needed."""
    server = parse_mail_server(resolve_secret(receiver.mail["server"], receiver.folder))
    user = resolve_secret(receiver.mail.get("user", ""), receiver.folder) or server.user
    if not user:
        return "", ""
    return user, resolve_secret(receiver.mail.get("password", ""), receiver.folder) or server.password


def _log_in(client: _Client, user: str, password: str) -> None:
    """Log in. smtplib can send only ASCII, whereas RFC 4616 specifies UTF-8."""
    mechanisms = client.esmtp_features.get("auth", "").upper().split()
    if (user + password).isascii() and {"PLAIN", "LOGIN", "CRAM-MD5"}.intersection(mechanisms):
        try:
            client.login(user, password)
        except (smtplib.SMTPAuthenticationError, smtplib.SMTPServerDisconnected) as error:
            # After a refusal, smtplib tries the next mechanism. A server may hang up then, which hides its reason.
            raise client.login_refusal or error from None
        return

    if "PLAIN" in mechanisms:
        code, text = client.docmd("AUTH", "PLAIN " + _encode(f"\0{user}\0{password}"))
    elif "LOGIN" in mechanisms:
        code, text = client.docmd("AUTH", "LOGIN")
        for answer in (user, password):
            if code == _CONTINUE_LOGIN:
                code, text = client.docmd(_encode(answer))
    else:
        raise StopError("the mail server offers no login with a password (AUTH PLAIN or LOGIN); check its port")
    if code != _LOGGED_IN:
        raise smtplib.SMTPAuthenticationError(code, text)


def _encode(text: str) -> str:
    return base64.b64encode(text.encode(errors="surrogateescape")).decode()


def format_response(receiver: Receiver, code: int, answer: bytes | str) -> str:
    """Return a server's answer as one line. It may quote the login command, so the password is removed."""
    text = answer.decode(errors="surrogateescape") if isinstance(answer, bytes) else answer
    user, password = _read_login(receiver)
    if password:
        encodings = [_encode(secret).rstrip("=") for secret in (f"\0{user}\0{password}", password)]
        text = re.sub("|".join(map(re.escape, [*encodings, password])), "***", text, flags=re.IGNORECASE)
        # The quotation may have been cut short, or split into lines.
        for word in _BASE64_WORD.findall(text):
            if any(word in encoding for encoding in encodings):
                text = text.replace(word, "***")

    line = " ".join(text.encode(errors="replace").decode().split())
    return f"{code} {sanitize_field(line)}"
