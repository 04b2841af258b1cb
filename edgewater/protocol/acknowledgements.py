"""The two small messages of the acknowledgement protocol: the device's hello and the bridge's answer.

hello (device -> bridge), on connect and after a stall: the nonce of this connection and, per epoch the device
still holds, the first seq it holds. acknowledgements (bridge -> device), in answer to a hello and after each flush:
the same nonce and, per epoch, the highest seq such that all up to it are durable in the log or skipped. The
device trims on nothing else, ignores another nonce, and ignores an acknowledgement lower than one it has.

invitation (bridge -> device): acknowledgements with INVITATION in place of the nonce and no epochs, from a bridge that
has just taken up the device's shard: "say hello", so that the device need not wait for its stall timer.

**Delivery**: either message may be lost, doubled or late; the device's stall timer asks again.
**Bounds**: HELLO_EPOCHS_MAX epochs in one message; more come in the next hello, oldest first.
"""

from __future__ import annotations

import secrets
from typing import TypeVar

import msgspec

from edgewater import limits
from edgewater.errors import DecodeError, LimitError
from edgewater.protocol.decode_errors import UNREADABLE

from .names import EPOCH_MAX

__all__ = [
    "INVITATION",
    "MESSAGE_BYTES_MAX",
    "NONCE_BYTES",
    "VISITOR",
    "Acknowledgement",
    "HeldEpoch",
    "Hello",
    "decode_acknowledgement",
    "decode_hello",
    "encode",
    "make_acknowledgement",
    "make_hello",
    "visiting_nonce",
]

_VERSION = 1
NONCE_BYTES = 8
INVITATION = bytes(NONCE_BYTES)
"""Stands where a nonce would; agents of earlier versions take it for another's and do nothing."""
VISITOR = b"file"
"""So begin the nonces of an import and a check, which come beside a device's agent: that is no clone of it."""
_SEQ_MAX = 1 << 62
MESSAGE_BYTES_MAX = 8 * 1024
M = TypeVar("M", "Hello", "Acknowledgement")


def visiting_nonce() -> bytes:
    """For a connection under the name of a device that may have its own."""
    return VISITOR + secrets.token_bytes(NONCE_BYTES - len(VISITOR))


class HeldEpoch(msgspec.Struct, array_like=True, frozen=True):
    """One epoch that the device holds batches of. `first_seq` is the first it holds, or for an empty epoch
    the next it will make. Only the epoch's maker may cause a `lost` record; a peer with copies sets `maker` False."""

    epoch: int
    first_seq: int
    maker: bool


class Hello(msgspec.Struct, array_like=True, frozen=True):
    """What a device says on connect and after a stall."""

    version: int
    nonce: bytes
    epochs: tuple[HeldEpoch, ...]


class Acknowledgement(msgspec.Struct, array_like=True, frozen=True):
    """`acknowledgements` are (epoch, acknowledged seq); `time_us` is the bridge's clock, for devices without one."""

    version: int
    nonce: bytes
    acknowledgements: tuple[tuple[int, int], ...]
    time_us: int


def make_hello(nonce: bytes, epochs: tuple[HeldEpoch, ...]) -> Hello:
    """A hello of the current version; LimitError above HELLO_EPOCHS_MAX epochs."""
    if len(epochs) > limits.HELLO_EPOCHS_MAX:
        raise LimitError("hello epochs", len(epochs), limits.HELLO_EPOCHS_MAX, "send the rest in another hello")
    return Hello(_VERSION, nonce, epochs)


def make_acknowledgement(nonce: bytes, acknowledgements: tuple[tuple[int, int], ...], time_us: int) -> Acknowledgement:
    """An answer of the current version."""
    return Acknowledgement(_VERSION, nonce, acknowledgements, time_us)


def encode(message: Hello | Acknowledgement) -> bytes:
    """The MQTT payload."""
    return msgspec.msgpack.encode(message)


def decode_hello(data: bytes) -> Hello:
    """The hello in an MQTT payload; DecodeError when it is none."""
    hello = _decode(data, Hello)
    if len(hello.epochs) > limits.HELLO_EPOCHS_MAX:
        raise DecodeError(f"hello with {len(hello.epochs)} epochs; at most {limits.HELLO_EPOCHS_MAX} are allowed")
    for held in hello.epochs:
        if not (0 < held.epoch <= EPOCH_MAX and 1 <= held.first_seq <= _SEQ_MAX):
            raise DecodeError(
                f"hello with epoch {held.epoch} and first seq {held.first_seq}, outside what either can be"
            )
    return hello


def decode_acknowledgement(data: bytes) -> Acknowledgement:
    """The acknowledgements in an MQTT payload; DecodeError when there are none."""
    answer = _decode(data, Acknowledgement)
    for epoch, acknowledged in answer.acknowledgements:
        if not (0 < epoch <= EPOCH_MAX and 0 <= acknowledged <= _SEQ_MAX):
            raise DecodeError(f"acknowledged seq {acknowledged} of epoch {epoch} is outside what either can be")
    return answer


def _decode(data: bytes, kind: type[M]) -> M:
    if len(data) > MESSAGE_BYTES_MAX:
        raise DecodeError(f"{kind.__name__} of {len(data)} bytes; at most {MESSAGE_BYTES_MAX} are allowed")
    try:
        message = msgspec.msgpack.decode(data, type=kind)
    except UNREADABLE as error:
        raise DecodeError(f"not a {kind.__name__}: {error}") from None
    if message.version != _VERSION or len(message.nonce) != NONCE_BYTES:
        raise DecodeError(
            f"{kind.__name__} of version {message.version} with a nonce of {len(message.nonce)} bytes; "
            f"this program knows version {_VERSION} and {NONCE_BYTES} bytes"
        )
    return message
