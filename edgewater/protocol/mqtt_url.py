"""URLs of MQTT brokers, read and written: `mqtt://[user:password@]host[:1883]`, or `mqtts://` with TLS at port 8883.

User and password are percent-encoded. One with `#`, `/` or `?` as it is would make another host of its beginning, so it
is refused, with what to write instead. No message shows a password.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from urllib.parse import quote, unquote, urlsplit

from edgewater.errors import RejectError, SettingsError, quoted, redacted
from edgewater.system.listen_addresses import host_port

from .load_balancing import Endpoint, parse_endpoints

__all__ = [
    "BROKERS_MAX",
    "MQTTS_PORT",
    "MQTT_PORT",
    "MQTT_URL_DEFAULT",
    "MqttAddress",
    "broker_urls",
    "parse_mqtt_endpoints",
    "parse_mqtt_url",
]

MQTT_PORT, MQTTS_PORT = 1883, 8883
MQTT_URL_DEFAULT = f"mqtt://127.0.0.1:{MQTT_PORT}"
BROKERS_MAX = 64
"""Of one bridge or mapping."""


@dataclass(frozen=True, slots=True)
class MqttAddress:
    """Where a broker is, and as whom to come. `str` is the URL without user and password, for people."""

    host: str
    port: int = MQTT_PORT
    tls: bool = False
    user: str | None = None
    password: str | None = field(default=None, repr=False)

    def __str__(self) -> str:
        return f"{self._scheme}://{self.place}"

    @property
    def place(self) -> str:
        """`host:port`."""
        return host_port(self.host, self.port)

    @property
    def url(self) -> str:
        """The whole URL, with the password."""
        if self.user is None:
            return str(self)
        password = "" if self.password is None else f":{quote(self.password, safe='')}"
        return f"{self._scheme}://{quote(self.user, safe='')}{password}@{self.place}"

    @property
    def _scheme(self) -> str:
        return "mqtts" if self.tls else "mqtt"


def parse_mqtt_url(url: str) -> MqttAddress:
    """The address that `url` names; SettingsError for what is none."""
    scheme, _, rest = url.partition("://")
    login, at, place = rest.rpartition("@")
    if re.search("[#/?]", login):
        shown = quoted(redacted(f"{scheme}://***@{place}"))
        raise SettingsError(
            f"the user or password in MQTT URL {shown} has a #, / or ? as it is; write %23 for #, %2F for / and %3F "
            "for ?"
        )
    wrong = f"MQTT URL {quoted(redacted(url))} is not mqtt://host:port or mqtts://host:port"
    try:
        parts = urlsplit(f"//{place}")
        port = parts.port
    except ValueError:
        # Its text would show a part of the URL, which may be one of the password.
        advice = "" if at else " (a comma within a user or password is written %2C)"
        raise SettingsError(wrong + advice) from None
    tls = scheme.lower() == "mqtts"
    if not (tls or scheme.lower() == "mqtt") or not parts.hostname or port == 0 or parts.path not in ("", "/"):
        raise SettingsError(wrong)
    user, colon, password = login.partition(":")
    return MqttAddress(
        parts.hostname,
        port or (MQTTS_PORT if tls else MQTT_PORT),
        tls,
        unquote(user) if at else None,
        unquote(password) if colon else None,
    )


def parse_mqtt_endpoints(text: str, name: str) -> tuple[Endpoint, ...]:
    """The brokers of setting or option `name`, `url[;weight=N][,url...]`; SettingsError for what is none."""
    try:
        endpoints = parse_endpoints(text)
        for endpoint in endpoints:
            parse_mqtt_url(endpoint.url)
    except (RejectError, SettingsError) as error:
        raise SettingsError(f"{name}: {error}") from None
    return endpoints


def broker_urls(text: str) -> list[str]:
    """The brokers of `mqtt`, separated by commas; the weights that agents may have are passed over."""
    urls = [endpoint.url for endpoint in parse_mqtt_endpoints(text, "mqtt")]
    if not 1 <= len(urls) <= BROKERS_MAX or len(set(urls)) != len(urls):
        raise SettingsError(f"mqtt names {len(urls)} brokers; name 1 to {BROKERS_MAX}, each once")
    return urls
