"""Fetch the tracebacks of a device's functions from the device itself, for its page.

The request goes through the controller if there is one, because a cluster's gateway lets only that service read logs.
"""

from pathlib import Path
from typing import Any

from edgewater.errors import EdgewaterError, RetryError
from edgewater.protocol.call_messages import TRACEBACKS_QUERY
from edgewater.protocol.names import check_device
from edgewater_server.fleet.controller.client import IDENTITIES, find_console_client
from edgewater_server.fleet.controller.log_relay import fetch_device_log
from edgewater_server.fleet.gateway.client import find_gateway_url
from edgewater_server.fleet.gateway.tracebacks import DeviceTraceback, parse_tracebacks


def fetch_tracebacks(directory: Path, device: str) -> dict[str, Any]:
    """Return the `tracebacks`, newest first, or else the `problem`. An offline device is no error of the console."""
    try:
        return {"tracebacks": _request_tracebacks(directory, check_device(device))[::-1], "problem": ""}
    except EdgewaterError as error:
        return {"tracebacks": [], "problem": str(error)}


def _request_tracebacks(directory: Path, device: str) -> list[DeviceTraceback]:
    if controller := find_console_client(directory):
        return controller.get_tracebacks(device)

    gateway = find_gateway_url(directory)
    if not gateway:
        raise RetryError("no gateway is running; `edgewater status` shows why")
    entries = fetch_device_log(gateway, directory / IDENTITIES / "console", device, TRACEBACKS_QUERY)
    return parse_tracebacks(device, entries)
