"""Read and change deployments for the console, through the controller's API and as `service:console`.

A change names the revision that the page shows. The controller refuses it if there is a newer one, so a stale page or a
second click undoes nothing else.
"""

from pathlib import Path
from typing import Any

import msgspec

from edgewater.errors import RejectError, RetryError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.names import check_device
from edgewater_server.fleet.controller.api_types import DeviceStatus
from edgewater_server.fleet.controller.client import IDENTITIES, ControllerClient, find_console_client

DEVICES_SHOWN = 100
REVISIONS_SHOWN = 20
_STATE_ORDER = ("failed", "blocked", "inconclusive", "unknown revision", "trial", "updating", "removing", "offline")
"""Devices in these states are listed first, so that they are among those shown."""


class _RolloutChange(msgspec.Struct):
    deployment: str
    revision: int


def fetch_deployments(directory: Path) -> dict[str, Any]:
    """Return all deployments, and whether the stack's controller is "running" or "stopped", or there is "none"."""
    if client := find_console_client(directory):
        return {"controller": "running", "deployments": client.list_deployments()}
    has_run = (directory / IDENTITIES / "console").is_dir()
    return {"controller": "stopped" if has_run else "none", "deployments": []}


def fetch_deployment(directory: Path, name: str) -> dict[str, Any]:
    """Return a deployment's first devices and newest revisions, and the total number of each."""
    client = _require_client(directory)
    ranks = {state: rank for rank, state in enumerate(_STATE_ORDER)}
    devices = sorted(
        client.get_deployment(name).devices, key=lambda entry: (ranks.get(entry.state, len(ranks)), entry.device)
    )
    history = client.get_history(name)
    return {
        "devices": devices[:DEVICES_SHOWN],
        "device_count": len(devices),
        "history": history[:REVISIONS_SHOWN],
        "revision_count": len(history),
    }


def fetch_device_status(directory: Path, device: str) -> DeviceStatus | None:
    """Return a device's desired and reported revisions, or None if no controller runs or no agent can have its name."""
    try:
        check_device(device)
    except RejectError:
        return None  # The lake can hold such names, since any program may write to it.
    client = find_console_client(directory)
    return None if client is None else client.get_device(device)


def change_rollout(directory: Path, action: str, body: bytes, user: str) -> None:
    """Apply "pause", "resume" or "rollback" with the JSON in `body`. Raise RejectError if it is invalid or refused."""
    try:
        change = msgspec.json.decode(body, type=prepare_type(_RolloutChange))
    except DECODE_ERRORS as error:
        raise RejectError(f"invalid change request: {error}") from None
    client = _require_client(directory)
    if action == "pause":
        client.pause(change.deployment, by=user, seen=change.revision)
    elif action == "resume":
        client.resume(change.deployment, by=user, seen=change.revision)
    else:
        client.roll_back(change.deployment, by=user, seen=change.revision)


def _require_client(directory: Path) -> ControllerClient:
    client = find_console_client(directory)
    if client is None:
        raise RetryError("the controller is not running; `edgewater status` shows why")
    return client
