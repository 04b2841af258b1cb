"""Implement `--join`: turn the line that `edgewater up --host` prints into a broker URL and a client certificate."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from edge_agent.settings import AgentSettings, default_device
from edgewater.errors import DecodeError, SettingsError, quoted
from edgewater.protocol.mqtt_url import MQTT_URL_DEFAULT
from edgewater.tls.join_token import Joining

from .client import join

__all__ = ["joined", "read_line"]

_FOLDER = "identity"
"""The default folder for the certificate, inside the spool's folder."""


def read_line(text: str) -> Joining:
    """Parse a join line. Raise SettingsError if it is incomplete or malformed."""
    try:
        return Joining.read(text)
    except DecodeError as error:
        raise SettingsError(str(error)) from None


def joined(settings: AgentSettings) -> AgentSettings:
    """Return the settings with `join` replaced by `mqtt` and `identity`, enrolling the device if necessary.

    Errors are as for `client.enroll`.
    """
    if not settings.join:
        return settings
    if settings.mqtt != MQTT_URL_DEFAULT:
        raise SettingsError(f"join names the broker already; leave out mqtt ({quoted(settings.mqtt)})")
    joining = read_line(settings.join)
    folder = Path(settings.identity) if settings.identity else settings.dir / _FOLDER
    join(joining, folder, settings.device or default_device())
    return replace(settings, join="", mqtt=str(joining.broker), identity=str(folder))
