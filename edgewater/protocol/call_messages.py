"""What a gateway and a device say to each other about a call: msgpack arrays, QoS 0, never retained.

    edgewater/wanted/<function>           Probe         to all devices that have it
    edgewater/call/<device>               Probe, Call   to one
    edgewater/answer/<gateway>/<device>   Offer, Reply

A deadline is a time of the device's own clock, reckoned from its last Offer. So no two clocks need agree, and a call
that a broker or a link held back is not run after its caller has gone.

**Delivery**: at most once. **Bounds**: BODY_BYTES_MAX and HEAD_BYTES_MAX, either way.
"""

from __future__ import annotations

import time
from typing import Annotated, Literal

import msgspec

from edgewater.errors import DecodeError
from edgewater.limits import KIB
from edgewater.protocol.decode_errors import UNREADABLE

__all__ = [
    "ANSWER",
    "BODY_BYTES_MAX",
    "CALL",
    "HEAD_BYTES_MAX",
    "REPLY_MARGIN_S",
    "TIMEOUT_MAX_S",
    "WANTED",
    "Call",
    "Offer",
    "Probe",
    "Reply",
    "decode",
    "device_clock_s",
    "encode",
    "failure",
    "json_reply",
    "too_late",
    "within_bounds",
]

WANTED, CALL, ANSWER = "edgewater/wanted/", "edgewater/call/", "edgewater/answer/"
BODY_BYTES_MAX = 448 * KIB
HEAD_BYTES_MAX = 32 * KIB
REPLY_MARGIN_S = 1.0
"""A call's deadline is the last moment to start it. Its gateway waits at most this much longer for the reply."""
TIMEOUT_MAX_S = 300.0

Outcome = Literal["done", "refused", "too-late", "unknown"]
Headers = list[tuple[str, str]]
_Id = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{1,48}\Z")]


class Probe(msgspec.Struct, array_like=True, tag="probe", frozen=True):
    """Are you there? `asked_s` comes back as it is."""

    gateway: _Id
    asked_s: float


class Offer(msgspec.Struct, array_like=True, tag="offer", frozen=True):
    """What a device serves now; `session` is another one after each start of its agent."""

    asked_s: float
    session: _Id
    clock_s: float
    weight: Annotated[float, msgspec.Meta(ge=0, le=1000)]
    functions: Annotated[list[Annotated[str, msgspec.Meta(max_length=128)]], msgspec.Meta(max_length=128)]


class Call(msgspec.Struct, array_like=True, tag="call", frozen=True):
    """An HTTP request, its texts as WSGI has them; `id` is W3C's trace id and the span id of this try."""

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
    """How a call ended. `refused` and `too-late` promise that it was not run."""

    id: str
    outcome: Outcome
    status: Annotated[int, msgspec.Meta(ge=200, le=599)]
    headers: Headers
    body: bytes


encode = msgspec.msgpack.encode
_decoder = msgspec.msgpack.Decoder(Probe | Offer | Call | Reply)


def decode(payload: bytes) -> Probe | Offer | Call | Reply:
    """DecodeError where it is none of them."""
    try:
        message: Probe | Offer | Call | Reply = _decoder.decode(payload)
    except UNREADABLE as error:
        raise DecodeError(f"{len(payload)} bytes are no message about a call: {error}") from None
    return message


def device_clock_s() -> float:
    """The same in all processes of a machine; it is never set, and goes on while the machine sleeps."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def json_reply(call_id: str, value: object, status: int = 200, outcome: Outcome = "done") -> Reply:
    """`value` as an answer."""
    return Reply(call_id, outcome, status, [("content-type", "application/json")], msgspec.json.encode(value) + b"\n")


def failure(call_id: str, outcome: Outcome, status: int, why: str) -> Reply:
    """An answer of ours, where the function has none."""
    return json_reply(call_id, {"outcome": outcome, "error": why}, status, outcome)


def too_late(call: Call) -> Reply | None:
    """On a device: the answer to a call that must not begin any more."""
    if device_clock_s() < call.deadline_s:
        return None
    return failure(call.id, "too-late", 504, "its time was over before it could begin; it was not run")


def within_bounds(reply: Reply) -> Reply:
    """Itself, or one that says that it is too large."""
    if len(reply.body) <= BODY_BYTES_MAX and len(encode(reply.headers)) <= HEAD_BYTES_MAX:
        return reply
    why = f"it ran, and its answer exceeds {BODY_BYTES_MAX} bytes of body or {HEAD_BYTES_MAX} of headers"
    return failure(reply.id, "done", 502, why)
