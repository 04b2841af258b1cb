"""The controller's HTTPS API, as an ASGI app. `client.py` is its client, and `api_types.py` has the messages.

Guarantees: TLS has verified the caller's certificate. `user:NAME` may do everything. `service:console` may read the
state and a device's tracebacks, pause, end its own pause and undo the last rollout. Every other name, such as a
device's, may do nothing. No response holds a secret.

Limits: a JSON request has at most REQUEST_BYTES_MAX.
"""

import asyncio
import logging
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any
from urllib.parse import parse_qs

import msgspec

from edgewater.errors import LimitError, RejectError, RetryError, quote_value
from edgewater.limits import MIB
from edgewater.protocol.call_messages import TRACEBACKS_QUERY
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.names import check_device
from edgewater.tls.certificate_names import CONSOLE_SERVICE, USER_PREFIX, is_user
from edgewater_server.fleet.gateway.tracebacks import parse_tracebacks

from . import changes, views
from .api_types import ConfigRequest, DeployRequest, ErrorResponse, RemoveRequest, RollbackRequest, RolloutRequest
from .fleet import Fleet
from .registry import RegistryWatcher
from .specs import Spec
from .targets import parse_targets

REQUEST_BYTES_MAX = 8 * MIB
REGISTRY_TIMEOUT_S = 20.0
"""After this long, a request uses the last copy of the registry, so that a hanging lake cannot prevent a rollback."""
_SEEN_DEVICES_AGE_MAX_S = 10.0
_ROUTE = re.compile(r"/v1/(deployments|devices|files|releases)(?:/([^/]+)(/[a-z]+)?)?")
_Message = dict[str, Any]

log = logging.getLogger("edgewater.controller")


class _RefusedError(Exception):
    """The API refuses a request."""

    def __init__(self, status: HTTPStatus, reason: str) -> None:
        super().__init__(status, reason)
        self.status = status
        self.reason = reason


@dataclass(frozen=True, slots=True)
class _Request:
    caller: str
    name: str
    """The deployment, device or digest in the path."""
    query: dict[str, list[str]]
    receive: Callable[[], Awaitable[_Message]]

    @property
    def is_console(self) -> bool:
        return self.caller == CONSOLE_SERVICE

    def get_user(self, by: str = "") -> str:
        """Return the name for the history. Only the console can act for somebody else."""
        if self.is_console:
            return f"{by} (console)" if by and by.isprintable() else "console"
        return self.caller.removeprefix(USER_PREFIX)

    async def read_chunks(self) -> AsyncIterator[bytes]:
        while True:
            message = await self.receive()
            if message["type"] != "http.request":
                raise RejectError("the client disconnected before its request was complete")
            yield message["body"]
            if not message["more_body"]:
                return

    async def read_json[Body](self, body_type: type[Body]) -> Body:
        body = bytearray()
        async for chunk in self.read_chunks():
            body += chunk
            if len(body) > REQUEST_BYTES_MAX:
                raise LimitError("the request's size in bytes", len(body), REQUEST_BYTES_MAX, "send less at a time")
        try:
            return msgspec.json.decode(body, type=prepare_type(body_type))
        except DECODE_ERRORS as error:
            raise RejectError(
                f"the request is invalid ({error}); check that both sides have the same version"
            ) from None


class ControllerApp:
    """The ASGI app. `fetch_log` takes a device and the id of the last line seen, and runs in a thread."""

    def __init__(self, fleet: Fleet, watcher: RegistryWatcher, fetch_log: Callable[[str, str], object]) -> None:
        self._fleet = fleet
        self._watcher = watcher
        self._fetch_log = fetch_log

        self._console_routes: dict[str, Callable[[_Request], Awaitable[object]]] = {
            "GET deployments": self._list_deployments,
            "GET deployments/*": self._get_deployment,
            "GET deployments/*/history": self._get_history,
            "GET deployments/*/config": self._get_config,
            "GET devices/*": self._get_device,
            "GET devices/*/tracebacks": self._get_tracebacks,
            "POST deployments/*/pause": self._pause,
            "POST deployments/*/resume": self._resume,
            "POST deployments/*/rollback": self._roll_back,
        }
        self._user_routes = self._console_routes | {
            "GET deployments/*/targets": self._list_targets,
            "GET devices/*/logs": self._get_logs,
            "GET releases/*": self._read_manifest,
            "POST files/*": self._find_missing_files,
            "PUT files/*": self._upload_file,
            "POST deployments/*/deploy": self._deploy,
            "POST deployments/*/config": self._configure,
            "POST deployments/*/remove": self._remove,
        }

    async def __call__(
        self, scope: _Message, receive: Callable[[], Awaitable[_Message]], send: Callable[[_Message], Awaitable[None]]
    ) -> None:
        """Handle one HTTP request."""
        try:
            status = HTTPStatus.OK
            result = await self._dispatch(scope, receive)
        except _RefusedError as refusal:
            status = refusal.status
            result = ErrorResponse(refusal.reason)
        except RejectError as error:
            status = HTTPStatus.BAD_REQUEST
            result = ErrorResponse(str(error))
        except RetryError as error:
            status = HTTPStatus.SERVICE_UNAVAILABLE
            result = ErrorResponse(str(error))
        except OSError as error:
            reason = f"the controller cannot use its folder: {error.strerror}; check its disk"
            status = HTTPStatus.SERVICE_UNAVAILABLE
            result = ErrorResponse(reason)
        except Exception:
            log.exception("%s %s failed", scope["method"], quote_value(scope["path"]))
            status = HTTPStatus.INTERNAL_SERVER_ERROR
            result = ErrorResponse("the controller failed; its log says why")

        body = result if isinstance(result, bytes) else msgspec.json.encode(result)
        headers = [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(body))]
        await send({"type": "http.response.start", "status": int(status), "headers": headers})
        await send({"type": "http.response.body", "body": body})

    async def _dispatch(self, scope: _Message, receive: Callable[[], Awaitable[_Message]]) -> object:
        caller = scope["state"]["certificate"] or ""
        if not is_user(caller) and caller != CONSOLE_SERVICE:
            reason = f"{quote_value(caller)} may not use the controller; on the server, run: edgewater enroll user:NAME"
            raise _RefusedError(HTTPStatus.FORBIDDEN, reason)
        # Any web page can make a browser present its client certificate.
        if any(name in (b"origin", b"sec-fetch-site") for name, _ in scope["headers"]):
            raise _RefusedError(HTTPStatus.FORBIDDEN, "web pages may not use the controller")

        route = item = ""
        if match := _ROUTE.fullmatch(scope["path"]):
            collection, item, action = match.groups(default="")
            placeholder = "/*" if item else ""
            route = f"{scope['method']} {collection}{placeholder}{action}"
        if route not in self._user_routes:
            raise _RefusedError(HTTPStatus.NOT_FOUND, f"the controller has no route {quote_value(scope['path'])}")
        if not is_user(caller) and route not in self._console_routes:
            raise _RefusedError(HTTPStatus.FORBIDDEN, "the console may only read, pause and undo the last rollout")

        query = parse_qs(scope["query_string"].decode("latin-1"), keep_blank_values=True)
        return await self._user_routes[route](_Request(caller, item, query, receive))

    async def _get_fleet(self, age_max_s: float = float("inf")) -> Fleet:
        """Return the fleet with the present registry, so that a command sees the `devices set` just before it."""
        await self._watcher.refresh_within(REGISTRY_TIMEOUT_S, age_max_s)
        self._fleet.set_registry(self._watcher.registry)
        return self._fleet

    # Reading

    async def _list_deployments(self, _request: _Request) -> object:
        return views.list_deployments(await self._get_fleet())

    async def _get_deployment(self, request: _Request) -> object:
        fleet = await self._get_fleet()
        deployment = fleet.require_deployment(request.name)
        number = request.query.get("revision", [""])[0]
        revision = next((entry for entry in deployment.revisions.values() if str(entry.number) == number), None)
        if number and revision is None:
            raise RejectError(f"{request.name} has no revision {quote_value(number)}")
        return views.describe_deployment(fleet, deployment, revision)

    async def _get_history(self, request: _Request) -> object:
        return views.list_history(self._fleet.require_deployment(request.name))

    async def _get_config(self, request: _Request) -> object:
        return views.list_config(self._fleet.require_deployment(request.name))

    async def _get_device(self, request: _Request) -> object:
        return views.describe_device(await self._get_fleet(), check_device(request.name))

    async def _list_targets(self, request: _Request) -> object:
        fleet = await self._get_fleet()
        to = parse_targets(fleet, request.name, request.query["to"][0]) if "to" in request.query else None
        # Only `all` and patterns of names match the devices that have sent rows without being registered.
        if to is not None and not to.devices and not to.registry_keys:
            fleet = await self._get_fleet(_SEEN_DEVICES_AGE_MAX_S)
        present = fleet.deployments[request.name].head_spec if request.name in fleet.deployments else Spec()
        return views.list_targets(fleet, request.name, to, present if to is None else None)

    async def _get_logs(self, request: _Request) -> object:
        return await asyncio.to_thread(self._fetch_log, request.name, request.query.get("after", [""])[0])

    async def _get_tracebacks(self, request: _Request) -> object:
        entries = await asyncio.to_thread(self._fetch_log, request.name, TRACEBACKS_QUERY)
        return parse_tracebacks(request.name, entries)

    # Files

    async def _read_manifest(self, request: _Request) -> object:
        return self._fleet.store.files.read_manifest(request.name)

    async def _find_missing_files(self, request: _Request) -> object:
        if request.name != "missing":
            raise _RefusedError(HTTPStatus.METHOD_NOT_ALLOWED, "upload a file with PUT")
        return await asyncio.to_thread(self._fleet.store.files.find_missing, await request.read_json(list[str]))

    async def _upload_file(self, request: _Request) -> object:
        await self._fleet.store.files.add(request.name, request.read_chunks())
        return {}

    # Changing

    async def _deploy(self, request: _Request) -> object:
        body = await request.read_json(DeployRequest)
        return changes.deploy(await self._get_fleet(), request.name, request.get_user(), body)

    async def _configure(self, request: _Request) -> object:
        body = await request.read_json(ConfigRequest)
        return changes.configure(await self._get_fleet(), request.name, request.get_user(), body)

    async def _remove(self, request: _Request) -> object:
        body = await request.read_json(RemoveRequest)
        return changes.remove(await self._get_fleet(), request.name, request.get_user(), body)

    async def _roll_back(self, request: _Request) -> object:
        body = await request.read_json(RollbackRequest)
        if request.is_console and body.revision is not None:
            raise _RefusedError(HTTPStatus.FORBIDDEN, "the console may only undo the last rollout")
        return changes.roll_back(await self._get_fleet(), request.name, request.get_user(body.by), body)

    async def _pause(self, request: _Request) -> object:
        body = await request.read_json(RolloutRequest)
        changes.pause(self._fleet, request.name, request.get_user(body.by), body.seen, is_console=request.is_console)
        return self._describe_last_active(request.name)

    async def _resume(self, request: _Request) -> object:
        body = await request.read_json(RolloutRequest)
        changes.resume(self._fleet, request.name, body.seen, is_console=request.is_console)
        return self._describe_last_active(request.name)

    def _describe_last_active(self, name: str) -> object:
        deployment = self._fleet.deployments[name]
        return views.describe_rollout(deployment, deployment.active[-1])
