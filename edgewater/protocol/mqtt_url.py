"""Parse and format MQTT broker URLs: `mqtt://[user:password@]host[:1883]`, or `mqtts://` for TLS on port 8883.

The user name and password are percent-encoded. An unencoded `#`, `/` or `?` in them would make their beginning look
like the host, so it is rejected with the correct encoding as a hint. No error message shows a password.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from urllib.parse import quote, unquote, urlsplit

from edgewater.errors import RejectError, SettingsError, quote_value, redact_url
from edgewater.system.network.listen_addresses import format_host_port

from .load_balancing import Endpoint, parse_endpoints

MQTT_PORT = 1883
MQTTS_PORT = 8883
MQTT_URL_DEFAULT = f"mqtt://127.0.0.1:{MQTT_PORT}"
BROKERS_MAX = 64
"""The number of brokers that one bridge or mapping service can connect to."""


@dataclass(frozen=True, slots=True)
class MqttAddress:
    """A broker's address and the credentials for it. `str()` gives the URL without the credentials, for display."""

    host: str
    port: int = MQTT_PORT
    tls: bool = False
    user: str | None = None
    password: str | None = field(default=None, repr=False)

    def __str__(self) -> str:
        return f"{self._scheme}://{self.host_and_port}"

    @property
    def host_and_port(self) -> str:
        """The address as `host:port`."""
        return format_host_port(self.host, self.port)

    @property
    def url(self) -> str:
        """The complete URL, including the password."""
        if self.user is None:
            return str(self)
        password = "" if self.password is None else f":{quote(self.password, safe='')}"
        return f"{self._scheme}://{quote(self.user, safe='')}{password}@{self.host_and_port}"

    @property
    def _scheme(self) -> str:
        return "mqtts" if self.tls else "mqtt"


def parse_mqtt_url(url: str) -> MqttAddress:
    """Parse a broker URL. Raise SettingsError if it is invalid."""
    scheme, _, rest = url.partition("://")
    credentials, at_sign, host_part = rest.rpartition("@")
    if re.search("[#/?]", credentials):
        safe_url = quote_value(redact_url(f"{scheme}://***@{host_part}"))
        raise SettingsError(
            f"the user or password in MQTT URL {safe_url} has an unencoded #, / or ?; "
            "write %23 for #, %2F for / and %3F for ?"
        )

    message = f"MQTT URL {quote_value(redact_url(url))} is not mqtt://host:port or mqtts://host:port"
    try:
        parts = urlsplit(f"//{host_part}")
        port = parts.port
    except ValueError:
        # Omit the ValueError's message, because it quotes part of the URL, which may be part of the password.
        advice = "" if at_sign else " (a comma within a user or password is written %2C)"
        raise SettingsError(message + advice) from None

    tls = scheme.lower() == "mqtts"
    if not (tls or scheme.lower() == "mqtt") or not parts.hostname or port == 0 or parts.path not in ("", "/"):
        raise SettingsError(message)

    user, colon, password = credentials.partition(":")
    default_port = MQTTS_PORT if tls else MQTT_PORT
    return MqttAddress(
        host=parts.hostname,
        port=port or default_port,
        tls=tls,
        user=unquote(user) if at_sign else None,
        password=unquote(password) if colon else None,
    )


def parse_mqtt_endpoints(text: str, name: str) -> tuple[Endpoint, ...]:
    """Parse `url[;weight=N][,url...]`, the value of setting or option `name`. Raise SettingsError if invalid."""
    try:
        endpoints = parse_endpoints(text)
        for endpoint in endpoints:
            parse_mqtt_url(endpoint.url)
    except (RejectError, SettingsError) as error:
        raise SettingsError(f"{name}: {error}") from None
    return endpoints


def parse_broker_urls(text: str) -> list[str]:
    """Return the comma-separated URLs of the `mqtt` setting. Weights, which only agents use, are ignored."""
    urls = [endpoint.url for endpoint in parse_mqtt_endpoints(text, "mqtt")]
    if not 1 <= len(urls) <= BROKERS_MAX or len(set(urls)) != len(urls):
        raise SettingsError(f"mqtt names {len(urls)} brokers; name 1 to {BROKERS_MAX}, each once")
    return urls
