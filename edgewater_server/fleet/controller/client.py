"""Find the controller and call its HTTPS API.

    DIR/identities/local      the certificate of commands on the server, `user:local`; `up --host` issues it
    DIR/identities/console    the certificate of the console, `service:console`
    ~/.config/edgewater/login the certificate of `edgewater login`, with the controller's address in `controller.url`

The first two are for the controller at EDGEWATER_CONTROLLER__URL, or else for the one that runs in DIR.

Every request raises RetryError if the controller cannot be reached, and RejectError with the controller's reason if it
refuses. A change whose response was lost may have been made. Repeating it is safe.
"""

import http.client
import os
import ssl
from collections.abc import Sequence
from http import HTTPStatus
from pathlib import Path
from typing import Any, BinaryIO
from urllib.parse import quote, urlencode

import msgspec

from edgewater.cli.login_folder import CONTROLLER_URL, get_login_folder
from edgewater.errors import RejectError, RetryError, StopError, quote_value, redact_url
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.releases import check_deployment_name
from edgewater.settings.loading import load_settings
from edgewater.status.services import ControllerStatus
from edgewater.text.escaping import escape_text
from edgewater.tls.certificate_names import CONTROLLER_SERVICE
from edgewater.tls.handshake_errors import ServerRefusedError, explain_tls_error
from edgewater.tls.identity import client_context
from edgewater_server.fleet.gateway.tracebacks import DeviceTraceback
from edgewater_server.status.reader import read_status_files

from .api_types import (
    ChangeResult,
    ConfigRequest,
    ConfigValue,
    DeploymentStatus,
    DeployRequest,
    DeviceStatus,
    ErrorResponse,
    RemoveRequest,
    RevisionInfo,
    RollbackRequest,
    RolloutRequest,
    RolloutStatus,
    TargetDevice,
)
from .settings import ControllerSettings

IDENTITIES = "identities"
_TIMEOUT_S = 60.0


def find_controller(directory: Path, url: str = "", identity: Path | None = None) -> ControllerClient:
    """Return a client for the stack in `directory` if there is one, and otherwise for the controller of the last login.

    `url` and `identity` override what is found. Raise StopError if there is no controller.
    """
    if not url and (directory / IDENTITIES / "local").is_dir():
        # Falling back to the login here could send a change to another fleet.
        if not (url := _find_stack_url(directory)):
            raise StopError(
                f"the controller in {directory} is not running; run `edgewater up --host 0.0.0.0`, or name one "
                "elsewhere with EDGEWATER_CONTROLLER__URL"
            )
        return ControllerClient(url, identity or directory / IDENTITIES / "local")

    identity = identity or get_login_folder()
    if not url and (identity / CONTROLLER_URL).is_file():
        url = (identity / CONTROLLER_URL).read_text("utf-8", "replace").strip()
    if not url or not identity.is_dir():
        raise StopError(
            f"no controller runs in {directory}, and you have not logged in to one; on the server, start "
            "`edgewater up --host 0.0.0.0`; on another machine, run the line that `edgewater enroll user:NAME` prints"
        )
    return ControllerClient(url, identity)


def find_console_client(directory: Path) -> ControllerClient | None:
    """Return the console's client for the stack in `directory`, or None if it knows no controller."""
    url = _find_stack_url(directory)
    identity = directory / IDENTITIES / "console"
    return ControllerClient(url, identity) if url and identity.is_dir() else None


def _find_stack_url(directory: Path) -> str:
    if url := load_settings(ControllerSettings, "controller").url:
        return url
    files, alive = read_status_files(directory)
    status = files.get("controller")
    return status.url if isinstance(status, ControllerStatus) and alive.get("controller") else ""


class ControllerClient:
    """A blocking client for the controller at `url`. Each request has its own connection, so threads can share it."""

    def __init__(self, url: str, identity: Path, timeout_s: float = _TIMEOUT_S) -> None:
        self.url = url
        self.identity = identity
        self._timeout_s = timeout_s
        self._context = client_context(identity, CONTROLLER_SERVICE)

    # Reading

    def list_deployments(self) -> list[DeploymentStatus]:
        """Return all deployments by name, without their devices."""
        return self._call("GET", "/deployments", list[DeploymentStatus])

    def get_deployment(self, name: str, revision: int | None = None) -> DeploymentStatus:
        """Return a deployment with its devices, and with the rollout of `revision` or else of its last change."""
        query = "" if revision is None else f"?revision={revision}"
        return self._call("GET", _deployment_path(name) + query, DeploymentStatus)

    def get_history(self, name: str) -> list[RevisionInfo]:
        """Return a deployment's revisions, newest first."""
        return self._call("GET", _deployment_path(name, "/history"), list[RevisionInfo])

    def get_config(self, name: str) -> list[ConfigValue]:
        """Return a deployment's values, and the keys of its secrets."""
        return self._call("GET", _deployment_path(name, "/config"), list[ConfigValue])

    def list_targets(self, name: str, to: str | None = None) -> list[TargetDevice]:
        """Return the devices that match `to`, or by default the present targets of the deployment."""
        query = "" if to is None else "?" + urlencode({"to": to}, errors="replace")
        return self._call("GET", _deployment_path(name, "/targets" + query), list[TargetDevice])

    def get_device(self, device: str) -> DeviceStatus:
        """Return the desired and reported state of a device."""
        return self._call("GET", f"/devices/{quote(device, safe='')}", DeviceStatus)

    def get_logs(self, device: str, after: str = "") -> list[dict[str, Any]]:
        """Return a device's log lines (`id`, `at` and `text`) that follow the line whose id is `after`."""
        path = f"/devices/{quote(device, safe='')}/logs?{urlencode({'after': after})}"
        return self._call("GET", path, list[dict[str, Any]])

    def get_tracebacks(self, device: str) -> list[DeviceTraceback]:
        """Return the tracebacks that a device has kept of its functions, oldest first."""
        return self._call("GET", f"/devices/{quote(device, safe='')}/tracebacks", list[DeviceTraceback])

    # Files

    def find_missing_files(self, digests: Sequence[str]) -> list[str]:
        """Return the digests of the files that must be uploaded. The others are kept for at least a day from now."""
        return self._call("POST", "/files/missing", list[str], list(digests))

    def upload_file(self, digest: str, content: bytes | Path) -> None:
        """Store a manifest or a file of a release. The controller checks it against `digest`."""
        if isinstance(content, bytes):
            self._request("PUT", f"/files/{digest}", content, len(content))
            return
        with content.open("rb") as file:
            self._request("PUT", f"/files/{digest}", file, os.fstat(file.fileno()).st_size)

    def read_manifest(self, release: str) -> bytes:
        """Return the encoded manifest of a stored release."""
        return self._request("GET", f"/releases/{quote(release, safe='')}", b"", 0)

    # Changing

    def deploy(self, name: str, request: DeployRequest) -> ChangeResult:
        """Start the rollout of a release. A dry run needs no uploads."""
        return self._call("POST", _deployment_path(name, "/deploy"), ChangeResult, request)

    def configure(self, name: str, request: ConfigRequest) -> ChangeResult:
        """Start the rollout of changed values or secrets."""
        return self._call("POST", _deployment_path(name, "/config"), ChangeResult, request)

    def roll_back(self, name: str, revision: int | None = None, by: str = "", seen: int | None = None) -> ChangeResult:
        """Restore `revision`, or undo the last rollout. The console may only do the latter."""
        request = RollbackRequest(revision=revision, by=by, seen=seen)
        return self._call("POST", _deployment_path(name, "/rollback"), ChangeResult, request)

    def remove(self, name: str, to: str = "all") -> ChangeResult:
        """Remove the deployment from the devices in `to`."""
        return self._call("POST", _deployment_path(name, "/remove"), ChangeResult, RemoveRequest(to))

    def pause(self, name: str, by: str = "", seen: int | None = None) -> RolloutStatus:
        """Start no further devices in the running rollout."""
        return self._call("POST", _deployment_path(name, "/pause"), RolloutStatus, RolloutRequest(by=by, seen=seen))

    def resume(self, name: str, by: str = "", seen: int | None = None) -> RolloutStatus:
        """Continue a paused rollout. The console may only end a pause that it has made."""
        return self._call("POST", _deployment_path(name, "/resume"), RolloutStatus, RolloutRequest(by=by, seen=seen))

    def _call[Response](
        self, method: str, path: str, response_type: type[Response], request: object = None
    ) -> Response:
        try:
            body = b"" if request is None else msgspec.json.encode(request)
        except UnicodeEncodeError:
            raise RejectError("a key or a target is not UTF-8 text; check the terminal's encoding") from None
        return self._decode(self._request(method, path, body, len(body)), response_type)

    def _decode[Response](self, body: bytes, response_type: type[Response]) -> Response:
        try:
            return msgspec.json.decode(body, type=prepare_type(response_type))
        except DECODE_ERRORS as error:
            raise StopError(
                f"the response of {redact_url(self.url)} cannot be read ({error}); check that this is the controller's "
                "address, and that both machines have the same version of Edgewater"
            ) from None

    def _request(self, method: str, path: str, body: bytes | BinaryIO, size: int) -> bytes:
        address = self.url.rstrip("/").rpartition("://")[2]
        try:
            connection = http.client.HTTPSConnection(
                address, timeout=self._timeout_s, context=self._context, blocksize=1 << 16
            )
        except http.client.InvalidURL:
            raise StopError(f"{quote_value(self.url)} is not a controller's address; use HOST:PORT") from None

        try:
            connection.request(method, "/v1" + path, body, {"Content-Length": str(size)})
            with connection.getresponse() as response:
                status = response.status
                content = response.read()
        except ServerRefusedError as error:
            raise StopError(f"{redact_url(self.url)} is not trusted as the controller: {error}") from None
        except (OSError, http.client.HTTPException) as error:
            raise RetryError(f"the controller {redact_url(self.url)} cannot be reached: {_explain(error)}") from None
        finally:
            connection.close()

        if status == HTTPStatus.OK:
            return content
        message = escape_text(self._decode(content, ErrorResponse).error)
        raise RetryError(message) if status >= HTTPStatus.INTERNAL_SERVER_ERROR else RejectError(message)


def _deployment_path(name: str, rest: str = "") -> str:
    # The server decodes the path before it routes, so even a quoted slash would lead to another route.
    return f"/deployments/{check_deployment_name(name)}{rest}"


def _explain(error: Exception) -> str:
    if isinstance(error, (ssl.SSLEOFError, ConnectionResetError, BrokenPipeError)):
        return "it closed the connection; it may be restarting, or your certificate may have expired or been revoked"
    if isinstance(error, ssl.SSLError):
        return explain_tls_error(error)
    return f"{getattr(error, 'strerror', None) or error}; check the address, and that it runs"
