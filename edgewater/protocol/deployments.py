"""The messages between devices and the controller. They are msgpack maps, sent at QoS 0, never retained.

    edgewater/reported/<device>   Report, ChunkRequest                                                  from the device
    edgewater/desired/<device>    SignedState, Chunk, ChunkRefusal, ReportRequest, CertificateReceipt   to the device

A device reports on connect, on change and every REPORT_INTERVAL_S. If the report's `state_id` is not the current one,
the controller answers with the device's whole desired state. Repetition repairs the loss of any message.

The certificate is most of a report. After a CertificateReceipt, a device leaves it out, along with its platform, its
send interval and the origins, until it reconnects, one of them changes or it gets a ReportRequest. An older controller
needs them in every report, and never sends a receipt.

Readers ignore fields that they do not know, so a later version may add optional fields. It may also add device states.

Guarantees: a desired state is signed for one device and one nonce, so it cannot be replayed or sent to another device.
Chunks are not signed; the device checks each file against its digest. Reports are not signed either.

Limits: a message has at most MESSAGE_BYTES_MAX, which fits brokers that allow 128 KiB.
"""

from __future__ import annotations

import hashlib
from typing import Annotated, Any, TypeVar

import msgspec

from edgewater.errors import DecodeError, LimitError, RejectError, quote_value
from edgewater.limits import KIB
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.health_reports import INTERVAL_MAX_S
from edgewater.protocol.names import check_device
from edgewater.protocol.releases import Blob, DeploymentName, Digest, Platform
from edgewater.protocol.topics import DESIRED_TOPIC_PREFIX, REPORTED_TOPIC_PREFIX

__all__ = [
    "AGENT_DEPLOYMENT",
    "BLOCKED",
    "CHUNK_BYTES_MAX",
    "CONFIG_BYTES_MAX",
    "DEPLOYMENTS_MAX",
    "DESIRED_TOPIC_PREFIX",
    "DOWNLOADING",
    "FAILED",
    "INCONCLUSIVE",
    "MESSAGE_BYTES_MAX",
    "NONCE_BYTES",
    "REPORTED_TOPIC_PREFIX",
    "REPORT_INTERVAL_S",
    "RUNNING",
    "SIGNER_NAME",
    "TEXT_CHARACTERS_MAX",
    "TRIAL",
    "CertificateReceipt",
    "Chunk",
    "ChunkRefusal",
    "ChunkRequest",
    "ControllerMessage",
    "Counters",
    "DeploymentReport",
    "DesiredDeployment",
    "DesiredState",
    "Report",
    "ReportRequest",
    "SignedState",
    "TrialOptions",
    "bytes_to_sign",
    "decode_from_controller",
    "decode_from_device",
    "decode_secrets",
    "decode_state",
    "desired_topic",
    "device_of_reported_topic",
    "encode",
    "encode_secrets",
    "identify_certificate",
    "reported_topic",
]

SIGNER_NAME = "service:controller"
"""The common name of the only certificate whose signature devices accept."""

AGENT_DEPLOYMENT = "edge_agent"
"""The deployment whose releases are bundles of the agent. No function file may have this name."""

REPORT_INTERVAL_S = 60.0
NONCE_BYTES = 16
DEPLOYMENTS_MAX = 16
CONFIG_BYTES_MAX = 32 * KIB
"""The limit for all configuration and secrets of one device, as JSON. The controller enforces it."""
CHUNK_BYTES_MAX = 96 * KIB
MESSAGE_BYTES_MAX = 100 * KIB
TEXT_CHARACTERS_MAX = 500

# The states of a deployment on a device. Each describes the revision in `DeploymentReport.revision`.
DOWNLOADING = "downloading"
"""Its files are being downloaded or unpacked."""
BLOCKED = "blocked"
"""It cannot be installed, for example because the disk is full. This is no verdict, and the device tries again."""
TRIAL = "trial"
"""It is being started or judged."""
RUNNING = "running"
"""It has passed its trial, or needed none."""
FAILED = "failed"
"""It has failed its trial or does not load. The device has returned to the previous revision, if there is one."""
INCONCLUSIVE = "inconclusive"
"""Its trial has ended without a verdict."""

_SIGNATURE_PREFIX = b"edgewater desired state 1\0"
_CERTIFICATE_ID_BYTES = 8
_T = TypeVar("_T")
_Count = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
_Seconds = Annotated[float, msgspec.Meta(ge=0, le=1e10)]
_Text = Annotated[str, msgspec.Meta(max_length=TEXT_CHARACTERS_MAX)]
_Id = Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9_.-]{0,64}\Z")]
_Nonce = Annotated[bytes, msgspec.Meta(min_length=NONCE_BYTES, max_length=NONCE_BYTES)]
_CertificateId = Annotated[bytes, msgspec.Meta(max_length=_CERTIFICATE_ID_BYTES)]
_Pem = Annotated[str, msgspec.Meta(max_length=16 * KIB)]


class Counters(msgspec.Struct, frozen=True, omit_defaults=True):
    """The totals of a deployment's functions over `duration_s`. `errors` counts failed, skipped and hung calls."""

    calls: _Count = 0
    errors: _Count = 0
    rows: _Count = 0
    duration_s: _Seconds = 0.0


class DeploymentReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """The state of one deployment on a device. A deployment that has been removed is not reported.

    Attributes:
        revision: The revision that the device was last told to run. `state` and `reason` are about this one.
        attempt: The `attempt` that came with that revision.
        current_revision: The last revision that passed, which runs outside of trials, or 0 if there is none.
        version: The version of the release that runs at this moment, or "" if none does.
        reason: Why the revision is blocked, has failed or is inconclusive, or why its last window was bad.
        before: The baseline of the trial.
        after: The totals of `revision`, during its trial and after it has passed.
        last_error: The latest error of the functions that run, with secrets masked.
    """

    name: DeploymentName
    revision: _Count
    state: _Id
    attempt: _Count = 0
    current_revision: _Count = 0
    version: _Id = ""
    reason: _Text = ""
    strikes: _Count = 0
    before: Counters = Counters()
    after: Counters = Counters()
    downloaded_bytes: _Count = 0
    total_bytes: _Count = 0
    last_error: _Text = ""

    @property
    def verdict(self) -> str:
        """The result of the trial of `revision`: "passed", "failed", "inconclusive", or "" if there is none yet."""
        return {RUNNING: "passed", FAILED: "failed", INCONCLUSIVE: "inconclusive"}.get(self.state, "")


class Report(msgspec.Struct, tag="report", frozen=True, omit_defaults=True):
    """The state of a device.

    Attributes:
        nonce: The value that the next desired state must be signed with.
        state_id: The `id` of the desired state that the device holds, or "" if it has none.
        certificate: The device's certificate in PEM format. The controller must check its issuer and its name before it
            encrypts secrets to it.
        problem: Why the device refused the last desired state, or cannot store it.
        stopping: Whether this is the last report of an agent that is shutting down.
        certificate_id: The result of `identify_certificate`, also if `certificate` is left out. Older agents send none.
        send_interval_s: The time between the reports of an idle device, or 0 for REPORT_INTERVAL_S.
        origins: For each deployment, `DesiredDeployment.origins` of its current revision, if it came with any.
        accepts_upgrades: Whether the device may be sent AGENT_DEPLOYMENT.
    """

    nonce: _Nonce
    platform: Platform = Platform()
    state_id: _Id = ""
    deployments: Annotated[tuple[DeploymentReport, ...], msgspec.Meta(max_length=DEPLOYMENTS_MAX)] = ()
    certificate: _Pem = ""
    problem: _Text = ""
    stopping: bool = False
    certificate_id: _CertificateId = b""
    send_interval_s: Annotated[float, msgspec.Meta(ge=0, le=INTERVAL_MAX_S)] = 0.0
    origins: dict[DeploymentName, dict[str, _Count]] = {}
    accepts_upgrades: bool = False


class CertificateReceipt(msgspec.Struct, tag="receipt", frozen=True):
    """The controller has a complete report with this certificate, so later reports may be short."""

    certificate_id: _CertificateId


class ReportRequest(msgspec.Struct, tag="ask", frozen=True):
    """A request for a Report, from a controller that may have missed the last one."""


class ChunkRequest(msgspec.Struct, tag="request", frozen=True):
    """A request for part of a manifest or of a file. Each download has one request open at a time."""

    digest: Digest
    offset: _Count
    length: Annotated[int, msgspec.Meta(ge=1, le=CHUNK_BYTES_MAX)]


class Chunk(msgspec.Struct, tag="chunk", frozen=True):
    """The answer to a ChunkRequest. It may be shorter than was requested."""

    digest: Digest
    offset: _Count
    data: Annotated[bytes, msgspec.Meta(min_length=1, max_length=CHUNK_BYTES_MAX)]


class ChunkRefusal(msgspec.Struct, tag="refusal", frozen=True):
    """The answer to a ChunkRequest that cannot be served now. An empty `reason` means that the controller is busy."""

    digest: Digest
    retry_after_s: _Seconds
    reason: _Text = ""


class TrialOptions(msgspec.Struct, frozen=True):
    """The length of a trial's window, and the intended ways in which the revision differs from the previous one.

    Attributes:
        allow_silent: It may send fewer rows.
        allow_changed_values: It may change the types of values, have more left out, or cause dead letters. Older agents
            ignore this, and check none of these.
    """

    window_s: _Seconds = 120.0
    allow_silent: bool = False
    allow_changed_values: bool = False


class DesiredDeployment(msgspec.Struct, frozen=True, omit_defaults=True):
    """The revision of one deployment that a device must run.

    If the release, the configuration and the secrets equal those that the device runs, it only adopts the number.

    Attributes:
        release: The release's manifest. None removes the deployment.
        config: JSON values that override those in the manifest.
        secrets: The result of `encode_secrets`, encrypted to the device's certificate (CMS, DER), or empty.
        trial: None switches without a trial, provided that the file loads.
        attempt: A device does not repeat a trial that has ended, unless this number or the revision changes.
        origins: The revision that asked for each value and secret, and under the key "" for the code. The device echoes
            them, so that a restored controller can tell what it lacks.
    """

    name: DeploymentName
    revision: _Count
    release: Blob | None
    config: dict[str, Any] = {}
    secrets: bytes = b""
    trial: TrialOptions | None = None
    attempt: _Count = 0
    origins: dict[str, _Count] = {}


class DesiredState(msgspec.Struct, frozen=True):
    """All that a device must run. A deployment that is not listed is left as it is.

    The controller chooses `id`, and changes it whenever the content changes. Brokers can read it, so it must not be a
    plain hash of secrets. Removals do not count towards DEPLOYMENTS_MAX.
    """

    id: _Id
    deployments: Annotated[tuple[DesiredDeployment, ...], msgspec.Meta(max_length=2 * DEPLOYMENTS_MAX)] = ()


class SignedState(msgspec.Struct, tag="state", frozen=True):
    """An encoded DesiredState, with an ECDSA signature (SHA-256, DER) over `bytes_to_sign` and the signer's PEM."""

    nonce: _Nonce
    state: bytes
    signature: Annotated[bytes, msgspec.Meta(max_length=KIB)]
    certificate: _Pem


ControllerMessage = SignedState | Chunk | ChunkRefusal | ReportRequest | CertificateReceipt

_device_decoder = msgspec.msgpack.Decoder(Report | ChunkRequest)
_controller_decoder = msgspec.msgpack.Decoder(ControllerMessage)
_state_decoder = msgspec.msgpack.Decoder(DesiredState)


def reported_topic(device: str) -> str:
    """Return the topic on which a device sends reports and requests."""
    return REPORTED_TOPIC_PREFIX + check_device(device)


def desired_topic(device: str) -> str:
    """Return the topic on which a device receives its desired state and files."""
    return DESIRED_TOPIC_PREFIX + check_device(device)


def device_of_reported_topic(topic: str) -> str:
    """Return the device that publishes to `topic`. Raise RejectError for any other topic."""
    if not topic.startswith(REPORTED_TOPIC_PREFIX):
        raise RejectError(f"MQTT topic {quote_value(topic)} is not {REPORTED_TOPIC_PREFIX}<device>")
    return check_device(topic.removeprefix(REPORTED_TOPIC_PREFIX))


def identify_certificate(pem: str) -> bytes:
    """Return a short id that tells a device's certificates apart. It proves nothing."""
    return hashlib.sha256(pem.encode()).digest()[:_CERTIFICATE_ID_BYTES] if pem else b""


def bytes_to_sign(device: str, nonce: bytes, state: bytes) -> bytes:
    """Return the bytes that the controller signs. `state` is an encoded DesiredState."""
    return _SIGNATURE_PREFIX + msgspec.msgpack.encode((device, nonce, state))


def encode(message: Report | ChunkRequest | ControllerMessage | DesiredState) -> bytes:
    """Encode a message or a desired state. Raise LimitError if it is too large."""
    data = msgspec.msgpack.encode(message)
    if len(data) > MESSAGE_BYTES_MAX:
        raise LimitError("a deployment message's size in bytes", len(data), MESSAGE_BYTES_MAX, "use less configuration")
    return data


def decode_from_device(payload: bytes) -> Report | ChunkRequest:
    """Decode a message from a device. Raise DecodeError if it is invalid."""
    message: Report | ChunkRequest = _decode(_device_decoder, payload, "message from a device")
    return message


def decode_from_controller(payload: bytes) -> ControllerMessage:
    """Decode a message from the controller. Raise DecodeError if it is invalid."""
    message: ControllerMessage = _decode(_controller_decoder, payload, "message from the controller")
    return message


def decode_state(data: bytes) -> DesiredState:
    """Decode `SignedState.state`, after its signature has been verified. Raise DecodeError if it is invalid."""
    state = _decode(_state_decoder, data, "desired state")
    if len({deployment.name for deployment in state.deployments}) != len(state.deployments):
        raise DecodeError("the desired state lists a deployment twice")
    return state


def _decode(decoder: msgspec.msgpack.Decoder[_T], data: bytes, what: str) -> _T:
    if len(data) > MESSAGE_BYTES_MAX:
        raise DecodeError(f"a {what} has {len(data)} bytes; at most {MESSAGE_BYTES_MAX} are allowed")
    try:
        return decoder.decode(data)
    except DECODE_ERRORS as error:
        raise DecodeError(f"not a {what}: {error}") from None


def encode_secrets(secrets: dict[str, str]) -> bytes:
    """Return the plaintext of `DesiredDeployment.secrets`."""
    return msgspec.json.encode(secrets)


def decode_secrets(plaintext: bytes) -> dict[str, str]:
    """Decode decrypted secrets. Raise DecodeError, which quotes none of them, if they are invalid."""
    try:
        return msgspec.json.decode(plaintext, type=dict[str, str])
    except DECODE_ERRORS:
        raise DecodeError("the decrypted secrets are not a JSON object of strings") from None
