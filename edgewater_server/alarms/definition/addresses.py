"""Parse the addresses of web and mail servers. No error message shows an address, because it may contain a secret."""

import contextlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import SplitResult, quote, unquote, urlsplit

from edgewater.errors import SettingsError

from .config_types import fill_template

_SUBMISSION_PORT = 587
_SMTPS_PORT = 465
_ENCODING_ADVICE = "in a user or password, write %23 for #, %2F for / and %3F for ?"


@dataclass(frozen=True, slots=True, repr=False)
class WebAddress:
    """A URL in three parts. `target` is the path and the query, and `credentials` is "user:password" or empty."""

    origin: str
    target: str
    credentials: str

    def format_url(self, fields: Mapping[str, str]) -> str:
        """Return the URL without the credentials, and with its placeholders filled in."""
        return self.origin + fill_template(self.target, fields, _encode_field)


def _encode_field(text: str) -> str:
    if not text.strip("."):
        return "-" * len(text)  # A value of dots would climb up the path, even if it was encoded.
    return quote(text, safe="")


@dataclass(frozen=True, slots=True)
class MailServer:
    """An SMTP server. With `is_tls` the connection starts with TLS, and otherwise it may switch with STARTTLS."""

    host: str
    port: int
    is_tls: bool
    user: str
    password: str = field(repr=False)


def parse_web_address(url: str) -> WebAddress:
    """Parse an http:// or https:// URL. Raise SettingsError if it is invalid."""
    parts = _split(url, ("http", "https"), "the address is not an http:// or https:// URL")
    credentials, _, host = parts.netloc.rpartition("@")
    if "{" in parts.netloc:
        raise SettingsError("a placeholder may be in the URL's path or query, but not before them")
    if credentials and ":" not in credentials:
        credentials += ":"
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    return WebAddress(f"{parts.scheme}://{host}", target, unquote(credentials))


def parse_mail_server(server: str) -> MailServer:
    """Parse `host[:port]`, or the same after `smtp://` or `smtps://`. Raise SettingsError if it is invalid."""
    problem = "the mail server is not host:port, smtp://host:port or smtps://host:port"
    parts = _split(server if "://" in server else f"smtp://{server}", ("smtp", "smtps"), problem)
    if parts.path not in ("", "/") or parts.query or parts.fragment:
        raise SettingsError(f"{problem}; {_ENCODING_ADVICE}" if "@" in server else problem)
    port = parts.port or (_SMTPS_PORT if parts.scheme == "smtps" else _SUBMISSION_PORT)
    is_tls = parts.scheme == "smtps" or port == _SMTPS_PORT
    return MailServer(parts.hostname or "", port, is_tls, unquote(parts.username or ""), unquote(parts.password or ""))


def _split(url: str, schemes: tuple[str, ...], problem: str) -> SplitResult:
    with contextlib.suppress(ValueError):  # Its message may quote a password, so the one below replaces it.
        parts = urlsplit(url.strip())
        if parts.scheme in schemes and parts.hostname and parts.port != 0:
            return parts
    raise SettingsError(f"{problem}; {_ENCODING_ADVICE}" if "@" in url else problem)
