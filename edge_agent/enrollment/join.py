"""Implement `--join`: turn the line that `edgewater up --host` prints into a broker URL and a client certificate."""

from __future__ import annotations

import logging
import time
from dataclasses import replace
from pathlib import Path

from edge_agent.settings import AgentSettings, default_device_name
from edgewater.errors import DecodeError, RetryError, SettingsError, StopError, quote_value
from edgewater.protocol.mqtt_url import MQTT_URL_DEFAULT
from edgewater.system.files.durable_folders import make_data_folder
from edgewater.tls.http_proxy import parse_proxy
from edgewater.tls.identity import CERTIFICATE, read_certificate_info
from edgewater.tls.join_token import JoinToken

from .client import join

_IDENTITY_FOLDER = "identity"
"""The default folder for the certificate, inside the spool's folder."""

log = logging.getLogger("edgewater.identity")


def parse_join_line(text: str) -> JoinToken:
    """Parse a join line. Raise SettingsError if it is incomplete or malformed."""
    try:
        return JoinToken.read(text)
    except DecodeError as error:
        raise SettingsError(str(error)) from None


def resolve_join_setting(settings: AgentSettings) -> AgentSettings:
    """Return the settings with `join` replaced by `mqtt` and `identity`, enrolling the device if necessary.

    Errors are as for `client.enroll`. A device whose certificate has expired only gets a warning, because it must keep
    measuring into its spool.
    """
    if not settings.join:
        return settings
    if settings.mqtt != MQTT_URL_DEFAULT:
        raise SettingsError(f"join names the broker already; leave out mqtt ({quote_value(settings.mqtt)})")
    joining = parse_join_line(settings.join)
    folder = Path(settings.identity) if settings.identity else settings.dir / _IDENTITY_FOLDER
    proxy = parse_proxy(settings.proxy)
    try:
        if not settings.identity:
            make_data_folder(settings.dir)
        join(joining, folder, settings.device or default_device_name(settings.dir), proxy)
    except OSError as error:
        if not (folder / CERTIFICATE).exists():
            raise
        log.warning("%s cannot be written (%s); the agent uses the certificate that it has", folder, error.strerror)
    except (RetryError, StopError) as error:
        if not _has_expired_certificate(folder):
            raise
        log.warning(
            "the certificate has expired, and joining again has failed: %s. Rows wait in the spool until the agent is "
            "started with a token that works",
            error,
        )
    return replace(settings, join="", mqtt=str(joining.broker), identity=str(folder))


def _has_expired_certificate(folder: Path) -> bool:
    return (folder / CERTIFICATE).exists() and time.time() >= read_certificate_info(folder).until_s
