"""The routes behind the page Deployments. They call the controller's API with the certificate `service:console`.

    GET  /api/deployments          the controller's state ("running", "stopped" or "none") and all deployments
    GET  /api/deployment           the devices and the history of one deployment; ?name=
    GET  /api/device-deployments   the desired and reported revisions of one device; ?id=
    POST /api/do/pause, resume, rollback    {"deployment": name, "revision": the revision that the page shows}

The controller refuses a change if another revision has been made since, so a second click undoes nothing more.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import msgspec
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from edgewater.errors import RejectError, RetryError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater_server.controller.client import IDENTITIES, ControllerClient, find_console_client

__all__ = ["DeploymentRoutes"]

DEVICES_SHOWN = 100
REVISIONS_SHOWN = 20
_STATE_ORDER = ("failed", "blocked", "inconclusive", "unknown revision", "trial", "updating", "removing", "offline")
"""Devices in these states are listed first, so that they are among those shown."""


class _RolloutChange(msgspec.Struct):
    deployment: str
    revision: int


class DeploymentRoutes:
    """Builds the `routes` for the stack in `directory`. `read_body` returns a request's body, within its limit."""

    def __init__(self, directory: Path, read_body: Callable[[Request], Awaitable[bytes]]) -> None:
        self._directory = directory
        self._read_body = read_body
        self.routes = [
            Route("/api/deployments", self._get_deployments),
            Route("/api/deployment", self._get_deployment),
            Route("/api/device-deployments", self._get_device),
            *(
                Route(f"/api/do/{action}", self._post_change, methods=["POST"])
                for action in ("pause", "resume", "rollback")
            ),
        ]

    def _require_client(self) -> ControllerClient:
        client = find_console_client(self._directory)
        if client is None:
            raise RetryError("the controller is not running; `edgewater status` shows why")
        return client

    def _get_deployments(self, _: Request) -> Response:
        if client := find_console_client(self._directory):
            return _respond({"controller": "running", "deployments": client.list_deployments()})
        has_run = (self._directory / IDENTITIES / "console").is_dir()
        return _respond({"controller": "stopped" if has_run else "none", "deployments": []})

    def _get_deployment(self, request: Request) -> Response:
        client, name = self._require_client(), request.query_params.get("name", "")
        ranks = {state: rank for rank, state in enumerate(_STATE_ORDER)}
        devices = sorted(
            client.get_deployment(name).devices, key=lambda entry: (ranks.get(entry.state, len(ranks)), entry.device)
        )
        history = client.get_history(name)
        return _respond(
            {
                "devices": devices[:DEVICES_SHOWN],
                "device_count": len(devices),
                "history": history[:REVISIONS_SHOWN],
                "revision_count": len(history),
            }
        )

    def _get_device(self, request: Request) -> Response:
        client = find_console_client(self._directory)
        return _respond(None if client is None else client.get_device(request.query_params.get("id", "")))

    async def _post_change(self, request: Request) -> Response:
        try:
            change = msgspec.json.decode(await self._read_body(request), type=prepare_type(_RolloutChange))
        except DECODE_ERRORS as error:
            raise RejectError(f"invalid change request: {error}") from None
        await run_in_threadpool(self._apply_change, request.url.path.rpartition("/")[2], change, request.scope["user"])
        return _respond({})

    def _apply_change(self, action: str, change: _RolloutChange, user: str) -> None:
        client = self._require_client()
        if action == "pause":
            client.pause(change.deployment, by=user, seen=change.revision)
        elif action == "resume":
            client.resume(change.deployment, by=user, seen=change.revision)
        else:
            client.roll_back(change.deployment, by=user, seen=change.revision)


def _respond(document: Any) -> Response:
    return Response(msgspec.json.encode(document), media_type="application/json")
