"""Find a stack's gateway and connect to it."""

import http.client
from pathlib import Path

from edgewater.errors import StopError, redact_url
from edgewater.settings.loading import load_settings
from edgewater.status.services import GatewayStatus
from edgewater.tls.certificate_names import GATEWAY_SERVICE
from edgewater.tls.identity import client_context
from edgewater_server.status.reader import read_status_files

from .settings import GatewaySettings


def find_gateway_url(directory: Path) -> str:
    """Return EDGEWATER_GATEWAY__URL, or else the URL of the gateway that runs or stands by in `directory`, or ""."""
    if url := load_settings(GatewaySettings, "gateway").url:
        return url
    files, alive = read_status_files(directory)
    status = files.get("gateway")
    return status.url if isinstance(status, GatewayStatus) and alive.get("gateway") else ""


def create_connection(url: str, identity: Path | None, timeout_s: float, option: str) -> http.client.HTTPConnection:
    """Return a connection that opens at its first request.

    Raise StopError if the gateway requires an `identity` and there is none. The message tells the user to set `option`.
    """
    scheme, _, address = url.rstrip("/").rpartition("://")
    if scheme == "https" and identity is None:
        raise StopError(f"the gateway {redact_url(url)} requires a client certificate; name its folder with {option}")
    try:
        if scheme == "https" and identity is not None:
            context = client_context(identity, GATEWAY_SERVICE)
            return http.client.HTTPSConnection(address, timeout=timeout_s, context=context)
        return http.client.HTTPConnection(address, timeout=timeout_s)
    except http.client.InvalidURL:
        raise StopError(f"{redact_url(url)} is not a gateway's URL; use https://HOST:PORT") from None
