"""The environment variables that every long-running service reads: its log's format and its health endpoints.

Other commands ignore them, so an image can set them for all its commands.
"""

from __future__ import annotations

import os

from edgewater.errors import SettingsError, quote_value
from edgewater.probe import ADDRESS_VARIABLE, PATHS, parse_address
from edgewater.status.health import process_health

LOG_FORMAT_VARIABLE = "EDGEWATER_LOG_FORMAT"
TIMEOUT_VARIABLE = "EDGEWATER_HEALTH_TIMEOUT_S"
TIMEOUT_S = 120.0
"""Well above the time for which one request to the log or the object store can block a loop."""

_health_variables: dict[str, str] = {}


def wants_json_logs() -> bool:
    """Return True if logs are to be JSON. Raise SettingsError if the format is unknown."""
    log_format = os.environ.get(LOG_FORMAT_VARIABLE) or "text"
    if log_format not in ("text", "json"):
        raise SettingsError(f"{LOG_FORMAT_VARIABLE} is {quote_value(log_format)}; use text or json")
    return log_format == "json"


def apply_log_format(service: str) -> None:
    """Write everything that this process logs or prints as JSON from now on, if the environment says so."""
    if wants_json_logs():
        from edgewater.system.json_logs import log_as_json

        log_as_json(service)


def get_child_output() -> int:
    """Return the descriptor for the output of a child process that runs the user's code and prints plain text."""
    if not wants_json_logs():
        return 2
    from edgewater.system.json_logs import open_relay

    return open_relay()


def start_health_server() -> None:
    """Serve the health endpoints if the environment says so. Child processes do not inherit the address."""
    address = os.environ.pop(ADDRESS_VARIABLE, "")
    if not address:
        return
    try:
        host, port = parse_address(address)
    except ValueError as error:
        raise SettingsError(str(error)) from None
    timeout_s = _read_timeout()
    from edgewater.status.health_server import HealthServer

    routes = {
        PATHS["live"]: lambda: process_health.find_liveness_problem(timeout_s),
        PATHS["ready"]: lambda: process_health.find_readiness_problem(timeout_s),
    }
    HealthServer(host, port, routes)
    _health_variables[ADDRESS_VARIABLE] = address


def discard_health_address() -> None:
    """Hide the address from the services that a command such as `demo` starts, which would all try to listen on it."""
    os.environ.pop(ADDRESS_VARIABLE, None)


def get_health_variables() -> dict[str, str]:
    """Return the variables with which a program that replaces this process takes over its endpoints."""
    return _health_variables


def _read_timeout() -> float:
    text = os.environ.get(TIMEOUT_VARIABLE)
    if not text:
        return TIMEOUT_S
    if not (text.isascii() and text.isdecimal() and len(text) < 10 and int(text) >= 5):
        raise SettingsError(f"{TIMEOUT_VARIABLE} is {quote_value(text)}; use a whole number of seconds, at least 5")
    return float(text)
