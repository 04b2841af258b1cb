"""The description of a connection to Kafka, from which every client is made. It is the section `[kafka_client]`.

The section has no command-line options, because every user of a machine can read command lines. This module imports no
Kafka library.
"""

import functools
import ssl
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import ClassVar

from edgewater.errors import SettingsError
from edgewater.limits import CHECKPOINT_BYTES_MAX, LOG_RECORD_BYTES_MAX
from edgewater.settings.loading import load_settings, setting
from edgewater.tls.certificate_names import LOG_SERVICE
from edgewater.tls.server_check import create_anonymous_context
from edgewater.tls.service_context import get_service_context

SECTION = "kafka_client"
ALL_SETTINGS = "all"
FRAME_BYTES = 10_000
"""The allowance for a record's key, and for the framing of the record, its batch and the produce request."""


@dataclass(frozen=True, kw_only=True)
class KafkaConnection:
    """How every service and command connects to the message log. These settings have no command-line options."""

    bootstrap_servers: str = setting(
        "", help="address of an external Kafka: host:port[,host:port...]; a service's own setting overrides it"
    )
    security_protocol: str = setting(
        "auto",
        help="auto is SASL_SSL with sasl_username, SSL with ca_file or identity, and otherwise PLAINTEXT",
        choices=("auto", "PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"),
    )
    sasl_mechanism: str = setting("PLAIN", help="SASL mechanism", choices=("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"))
    sasl_username: str = setting("", help="SASL user name or API key")
    sasl_password: str = setting("", help="SASL password; prefer the environment or sasl_password_file", secret=True)
    sasl_password_file: str = setting("", help="file that contains the SASL password")
    ca_file: str = setting("", help="PEM file with the CAs that sign Kafka's certificates; empty: the system's CAs")
    identity: str = setting("", help="folder with a client certificate, its key and the CAs, for the log only")
    message_bytes_max: int = setting(
        8_000_000,
        help="size of the largest message that Kafka accepts; a larger checkpoint is written in parts",
        minimum=LOG_RECORD_BYTES_MAX + FRAME_BYTES,
        maximum=CHECKPOINT_BYTES_MAX,
    )
    accept_unreported_settings: str = setting(
        "",
        help="topic settings that Kafka does not report and that you have checked yourself, separated by commas, or "
        "`all`; each remains a warning in `edgewater status`",
    )

    service: ClassVar[str] = "the log"
    """What error messages call the server."""

    def __post_init__(self) -> None:
        if problem := self._find_conflict():
            raise SettingsError(problem)

    def _find_conflict(self) -> str | None:
        name = self.name_setting
        passwords = sum(map(bool, (self.sasl_password, self.sasl_password_file)))
        if self.sasl_username and passwords != 1:
            return f"{name('sasl_username')} needs exactly one of sasl_password and sasl_password_file"
        if not self.sasl_username and (passwords or self.uses_sasl):
            return f"{name('sasl_username')} is missing; SASL needs a user name and a password"
        if self.sasl_username and not self.uses_sasl:
            return f"{name('security_protocol')} is {self.protocol}, which has no user name; use SASL_SSL"
        if (self.ca_file or self.identity) and not self.uses_tls:
            return f"{name('security_protocol')} is {self.protocol}, but ca_file and identity need SSL or SASL_SSL"
        if self.ca_file and self.identity:
            return f"{name('ca_file')} cannot be combined with identity; add the CAs to that folder's authorities.pem"
        return None

    def name_setting(self, name: str) -> str:
        """Return the setting as an error message should name it."""
        return f"[{SECTION}] {name}"

    @property
    def protocol(self) -> str:
        """The security protocol, with `auto` resolved."""
        if self.security_protocol != "auto":
            return self.security_protocol
        if self.sasl_username:
            return "SASL_SSL"
        return "SSL" if self.ca_file or self.identity else "PLAINTEXT"

    @property
    def uses_tls(self) -> bool:
        return self.protocol.endswith("SSL")

    @property
    def uses_sasl(self) -> bool:
        return self.protocol.startswith("SASL")

    @property
    def has_security_settings(self) -> bool:
        """Whether the user has said how the connection is secured, if only that it is not."""
        return self.security_protocol != "auto" or self.protocol != "PLAINTEXT"

    @property
    def record_bytes_max(self) -> int:
        """The size of the largest record value that fits in a message."""
        return self.message_bytes_max - FRAME_BYTES

    @property
    def accepted_settings(self) -> frozenset[str]:
        return frozenset(filter(None, map(str.strip, self.accept_unreported_settings.split(","))))

    def override(self, bootstrap_servers: str, *, identity: str = "", shared_identity: str = "") -> KafkaConnection:
        """Return the connection with a service's or command's own address and client certificate.

        `shared_identity` also serves the MQTT brokers, so it applies only if there are no other security settings.
        """
        identity = identity or (self.identity if self.has_security_settings else shared_identity)
        return replace(self, bootstrap_servers=bootstrap_servers, identity=identity)

    def read_password(self) -> str:
        """Return the SASL password. Its file is read each time, so new clients use a rotated password."""
        if not self.sasl_password_file:
            return self.sasl_password
        where = f"{self.name_setting('sasl_password_file')} {self.sasl_password_file}"
        try:
            password = Path(self.sasl_password_file).expanduser().read_text("utf-8-sig").rstrip("\r\n")
        except OSError as error:
            raise SettingsError(f"{where} cannot be read: {error.strerror}; check its path and owner") from None
        except UnicodeDecodeError:
            raise SettingsError(f"{where} is not UTF-8 text; write the password into it") from None
        if not password:
            raise SettingsError(f"{where} is empty; write the password into it")
        return password

    def create_tls_context(self) -> ssl.SSLContext | None:
        """Return a context that verifies the server's certificate and host name, or None if TLS is not used."""
        if not self.uses_tls:
            return None
        if self.identity:
            return get_service_context(self.identity, LOG_SERVICE)
        if not self.ca_file:
            return _load_system_context()
        try:
            return create_anonymous_context(LOG_SERVICE, Path(self.ca_file).expanduser())
        except OSError as error:
            reason = "it has no certificate in PEM format" if isinstance(error, ssl.SSLError) else error.strerror
            raise SettingsError(f"{self.name_setting('ca_file')} {self.ca_file} cannot be used: {reason}") from None


@functools.cache
def _load_system_context() -> ssl.SSLContext:
    """Load the system's CAs once, because that is slow and an unreachable log is retried every second."""
    return create_anonymous_context(LOG_SERVICE)


def format_unreported_warning(settings: Sequence[str]) -> str:
    """Return the warning for topic settings that the user has accepted without a check."""
    return (
        f"the log does not report the topic settings {', '.join(settings)}; [{SECTION}] accept_unreported_settings "
        "accepts that, but a wrong value can lose records"
    )


def load_log_connection(file: Path | None = None) -> KafkaConnection:
    """Load `[kafka_client]` from `file` and the environment. Its `bootstrap_servers` is empty unless one sets it."""
    return load_settings(KafkaConnection, SECTION, file=file)
