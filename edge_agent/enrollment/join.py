"""`--join`: from the line that `edgewater up --host` printed to an agent that knows its broker and who it is."""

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
"""Of the certificate, beside the spool."""


def read_line(text: str) -> Joining:
    """The line's parts; SettingsError when it is not whole."""
    try:
        return Joining.read(text)
    except DecodeError as error:
        raise SettingsError(str(error)) from None


def joined(settings: AgentSettings) -> AgentSettings:
    """The settings with broker and certificate in the place of `join`; the certificate is got where there is none.
    Errors as in `enroll`."""
    if not settings.join:
        return settings
    if settings.mqtt != MQTT_URL_DEFAULT:
        raise SettingsError(f"join names the broker already; leave out mqtt ({quoted(settings.mqtt)})")
    joining = read_line(settings.join)
    folder = Path(settings.identity) if settings.identity else settings.dir / _FOLDER
    join(joining, folder, settings.device or default_device())
    return replace(settings, join="", mqtt=str(joining.broker), identity=str(folder))
