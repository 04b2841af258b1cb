"""The messages with which a gateway calls a function on a device. They are msgpack arrays, sent at QoS 0, never
retained.

    edgewater/wanted/<function>           Probe         to all devices that serve the function
    edgewater/call/<device>               Probe, Call   to one device
    edgewater/answer/<gateway>/<device>   Offer, Reply  to the gateway

A call's deadline is expressed in the device's own clock, which the gateway estimates from the device's last Offer.
Clocks therefore need not agree, and a call that was delayed in transit is not run after its caller has given up.

Guarantees: delivery is at most once.

Limits: BODY_BYTES_MAX and HEAD_BYTES_MAX apply to both requests and responses.
"""

from __future__ import annotations

import time
from typing import Annotated, Literal

import msgspec

from edgewater.errors import DecodeError
from edgewater.limits import KIB
from edgewater.protocol.decode_errors import DECODE_ERRORS

DISCOVERY_TOPIC_PREFIX = "edgewater/wanted/"
CALL_TOPIC_PREFIX = "edgewater/call/"
REPLY_TOPIC_PREFIX = "edgewater/answer/"
BODY_BYTES_MAX = 448 * KIB
HEAD_BYTES_MAX = 32 * KIB
TRACEBACKS_QUERY = "tracebacks"
"""The query with which `@logs` returns only the tracebacks of functions. An older agent returns its log instead."""
REPLY_MARGIN_S = 1.0
"""How long the gateway waits for a reply after the call's deadline, which is the last moment to start the call."""
TIMEOUT_MAX_S = 300.0

Outcome = Literal["done", "refused", "too-late", "unknown"]
Headers = list[tuple[str, str]]
_Id = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{1,48}\Z")]


class Probe(msgspec.Struct, array_like=True, tag="probe", frozen=True):
    """A request for an Offer. The device echoes `asked_s`, the time at which the gateway sent the probe."""

    gateway: _Id
    asked_s: float


class Offer(msgspec.Struct, array_like=True, tag="offer", frozen=True):
    """The functions that a device currently serves. `session` changes whenever its agent restarts.

    `runs` has a number for each function, which changes with its process. Earlier releases neither send nor read it.
    """

    asked_s: float
    session: _Id
    clock_s: float
    weight: Annotated[float, msgspec.Meta(ge=0, le=1000)]
    functions: Annotated[list[Annotated[str, msgspec.Meta(max_length=128)]], msgspec.Meta(max_length=128)]
    runs: Annotated[list[int], msgspec.Meta(max_length=128)] = []

    def get_run(self, function: str) -> str:
        """Return an id that changes when `function` restarts. With an older agent, only when the agent restarts."""
        runs = dict(zip(self.functions, self.runs, strict=False))
        return f"{self.session}-{runs.get(function, 0):x}"


class Call(msgspec.Struct, array_like=True, tag="call", frozen=True):
    """An HTTP request, with strings in WSGI's representation. `id` is the W3C trace id plus this attempt's span id."""

    function: str
    method: str = "GET"
    prefix: str = ""
    path: str = "/"
    query: str = ""
    headers: Headers = []
    body: bytes = b""
    gateway: _Id = "0"
    id: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{48}\Z")] = "0" * 48
    session: str = ""
    deadline_s: float = 0.0
    scheme: str = "http"


class Reply(msgspec.Struct, array_like=True, tag="reply", frozen=True):
    """The result of a call. The outcomes `refused` and `too-late` guarantee that the function was not run."""

    id: str
    outcome: Outcome
    status: Annotated[int, msgspec.Meta(ge=200, le=599)]
    headers: Headers
    body: bytes


encode = msgspec.msgpack.encode
_decoder = msgspec.msgpack.Decoder(Probe | Offer | Call | Reply)


def decode(payload: bytes) -> Probe | Offer | Call | Reply:
    """Decode an MQTT payload. Raise DecodeError if it is not one of the four messages."""
    try:
        message: Probe | Offer | Call | Reply = _decoder.decode(payload)
    except DECODE_ERRORS as error:
        raise DecodeError(f"{len(payload)} bytes are not a message about a call: {error}") from None
    return message


def device_clock_s() -> float:
    """Read a machine-wide clock that is never set and that keeps running during suspend."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def json_reply(call_id: str, value: object, status: int = 200, outcome: Outcome = "done") -> Reply:
    """Return a reply whose body is `value` as JSON."""
    return Reply(call_id, outcome, status, [("content-type", "application/json")], msgspec.json.encode(value) + b"\n")


def error_reply(call_id: str, outcome: Outcome, status: int, why: str) -> Reply:
    """Return an error reply from Edgewater, for a call that got no response from the function."""
    return json_reply(call_id, {"outcome": outcome, "error": why}, status, outcome)


def reply_if_expired(call: Call) -> Reply | None:
    """On a device, return a 504 reply if the call's deadline has passed, otherwise None."""
    if device_clock_s() < call.deadline_s:
        return None
    return error_reply(call.id, "too-late", 504, "its time was over before it could begin; it was not run")


def enforce_reply_limits(reply: Reply) -> Reply:
    """Return `reply`, or a 502 reply if its body or headers are too large."""
    if len(reply.body) <= BODY_BYTES_MAX and len(encode(reply.headers)) <= HEAD_BYTES_MAX:
        return reply
    message = f"it ran, and its answer exceeds {BODY_BYTES_MAX} bytes of body or {HEAD_BYTES_MAX} of headers"
    return error_reply(reply.id, "done", 502, message)
