"""The messages of the acknowledgement protocol between a device and a bridge.

- Hello (device to bridge) is sent on connect and after a stall. It has the connection's nonce and, for each epoch
  (producer session) in the spool, the first seq that the spool still holds.
- Acknowledgement (bridge to device) is sent in reply to a hello and after each flush. It has the same nonce and, for
  each epoch, the highest seq up to which every batch is durable in the log or skipped. Only this message lets the
  device delete batches. The device ignores it if the nonce differs, and ignores a seq lower than one it already has.
- An invitation is an Acknowledgement with INVITATION as its nonce and no epochs. A bridge that has just connected or
  claimed the device's shard sends it to request a hello, so that the device need not wait for its stall timer.

Any message may be lost, duplicated or delayed. The device's stall timer then sends another hello.

Limits: a message lists at most HELLO_EPOCHS_MAX epochs, oldest first. The rest follow in the next hello.
"""

from __future__ import annotations

import secrets
from typing import TypeVar

import msgspec

from edgewater import limits
from edgewater.errors import DecodeError, LimitError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type

from .names import EPOCH_MAX

_VERSION = 1
NONCE_BYTES = 8
INVITATION = bytes(NONCE_BYTES)
"""The nonce that marks an invitation. Older agents take it for another connection's nonce and ignore the message."""
VISITOR_NONCE_PREFIX = b"file"
"""The nonce prefix of an import or a check. They connect alongside the device's agent and must not be taken for a clone
of it.
"""
_SEQ_MAX = 1 << 62
MESSAGE_BYTES_MAX = 8 * 1024
M = TypeVar("M", "Hello", "Acknowledgement")


def make_visitor_nonce() -> bytes:
    """Return a nonce for a connection that uses the name of a device whose own agent may be connected too."""
    return VISITOR_NONCE_PREFIX + secrets.token_bytes(NONCE_BYTES - len(VISITOR_NONCE_PREFIX))


class SpooledEpoch(msgspec.Struct, array_like=True, frozen=True):
    """An epoch that is in the device's spool.

    `first_seq` is the first seq that the spool holds or, if it holds none, the next one that it will assign. Only the
    creator of the epoch may cause a `lost` gap record, so a peer that holds copies sets `maker` to False. An import or
    a replay sets `from_file`.
    """

    epoch: int
    first_seq: int
    maker: bool
    from_file: bool = False


class Hello(msgspec.Struct, array_like=True, frozen=True):
    """The message that a device sends on connect and after a stall."""

    version: int
    nonce: bytes
    epochs: tuple[SpooledEpoch, ...]


class Acknowledgement(msgspec.Struct, array_like=True, frozen=True):
    """The bridge's reply, with pairs of (epoch, acknowledged seq). `time_us` is for devices that have no clock."""

    version: int
    nonce: bytes
    acknowledgements: tuple[tuple[int, int], ...]
    time_us: int


def make_hello(nonce: bytes, epochs: tuple[SpooledEpoch, ...]) -> Hello:
    """Return a hello of the current version. Raise LimitError for more than HELLO_EPOCHS_MAX epochs."""
    if len(epochs) > limits.HELLO_EPOCHS_MAX:
        raise LimitError("hello epochs", len(epochs), limits.HELLO_EPOCHS_MAX, "send the rest in another hello")
    return Hello(_VERSION, nonce, epochs)


def make_acknowledgement(nonce: bytes, acknowledgements: tuple[tuple[int, int], ...], time_us: int) -> Acknowledgement:
    """Return an acknowledgement of the current version."""
    return Acknowledgement(_VERSION, nonce, acknowledgements, time_us)


def encode(message: Hello | Acknowledgement) -> bytes:
    """Encode a message as an MQTT payload."""
    return msgspec.msgpack.encode(message)


def decode_hello(data: bytes) -> Hello:
    """Decode an MQTT payload as a hello. Raise DecodeError if it is invalid."""
    hello = _decode(data, Hello)
    if len(hello.epochs) > limits.HELLO_EPOCHS_MAX:
        raise DecodeError(f"hello with {len(hello.epochs)} epochs; at most {limits.HELLO_EPOCHS_MAX} are allowed")
    for entry in hello.epochs:
        if not (0 < entry.epoch <= EPOCH_MAX and 1 <= entry.first_seq <= _SEQ_MAX):
            raise DecodeError(
                f"hello with epoch {entry.epoch} and first seq {entry.first_seq}, outside what either can be"
            )
    return hello


def decode_acknowledgement(data: bytes) -> Acknowledgement:
    """Decode an MQTT payload as an acknowledgement. Raise DecodeError if it is invalid."""
    message = _decode(data, Acknowledgement)
    for epoch, acknowledged in message.acknowledgements:
        if not (0 < epoch <= EPOCH_MAX and 0 <= acknowledged <= _SEQ_MAX):
            raise DecodeError(f"acknowledged seq {acknowledged} of epoch {epoch} is outside what either can be")
    return message


def _decode(data: bytes, kind: type[M]) -> M:
    if len(data) > MESSAGE_BYTES_MAX:
        raise DecodeError(f"{kind.__name__} of {len(data)} bytes; at most {MESSAGE_BYTES_MAX} are allowed")
    try:
        message = msgspec.msgpack.decode(data, type=prepare_type(kind))
    except DECODE_ERRORS as error:
        raise DecodeError(f"not a {kind.__name__}: {error}") from None
    if message.version != _VERSION or len(message.nonce) != NONCE_BYTES:
        raise DecodeError(
            f"{kind.__name__} of version {message.version} with a nonce of {len(message.nonce)} bytes; "
            f"this program knows version {_VERSION} and {NONCE_BYTES} bytes"
        )
    return message
