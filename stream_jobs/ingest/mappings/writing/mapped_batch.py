"""A batch of a mapping's rows on its way to the message log. No I/O."""

from collections.abc import Collection
from dataclasses import dataclass, field

import msgspec

from edgewater.protocol import wire
from edgewater.protocol.batch_to_rows import decode_column_values
from edgewater.protocol.columns import Column, build_column, dictionary_column

MESSAGE_BYTES = 100
"""The approximate memory that an unacknowledged message takes in addition to its rows."""

_Encoded = bytes  # In the class, that name means the batch's size.


class PendingMessage(msgspec.Struct, eq=False, gc=False):
    """A received message or run. `left` counts the parts that must become durable before it can be acknowledged."""

    left: int = 1
    """It starts with one for its decoding, so that it cannot reach zero before `seal()`."""

    def seal(self) -> None:
        """Note that all parts have been queued."""
        self.left -= 1


@dataclass(slots=True, eq=False)
class MappedBatch:
    """The encoded rows of one mapping and one device or shared session.

    `BatchNumbering.assign_seq()` sets `epoch` and `seq`. `taken` lists the messages that wait for this batch to be
    durable.
    """

    device: str
    function: str
    stream: str
    shared: bool
    rows: int
    body: _Encoded
    taken: list[PendingMessage] = field(default_factory=list)
    epoch: int = 0
    seq: int = 0
    first_arrival_us: int = 0
    """None of its journaled messages arrived earlier. It is 0 if that is unknown."""
    held_s: float = 0.0
    """For how long `QuietRhythm` has held the oldest row of its flush."""
    bytes: int = field(init=False)
    _message: _Encoded = b""

    def __post_init__(self) -> None:
        self.bytes = len(self.body) + MESSAGE_BYTES * len(self.taken)

    @classmethod
    def from_message(cls, message: _Encoded) -> MappedBatch:
        """Return the batch for which `encode_message()` has returned these bytes."""
        header, body = wire.decode_header(message)
        return cls(
            header.device,
            header.function,
            header.stream,
            shared=header.body_version == wire.MULTI_DEVICE_VERSION,
            rows=header.rows,
            body=wire.batch_body(header, body),
            epoch=header.epoch,
            seq=header.seq_first,
            _message=message,
        )

    def set_number(self, epoch: int, seq: int) -> None:
        self.epoch = epoch
        self.seq = seq
        self._message = b""

    def encode_message(self) -> _Encoded:
        """Return the value of the log record. Without rows it is a gap record, because later batches need its seq."""
        if self._message:
            return self._message
        if not self.rows:
            return wire.encode_skip(
                device=self.device,
                epoch=self.epoch,
                seq_first=self.seq,
                seq_last=self.seq,
                reason=wire.GapReason.DROPPED,
            )
        return wire.encode_batch(
            self.body,
            device=self.device,
            epoch=self.epoch,
            seq=self.seq,
            rows=self.rows,
            stream=self.stream,
            function=self.function,
            shared=self.shared,
        )

    def keep_message(self) -> _Encoded:
        """Like `encode_message()`, but spare later calls the compression."""
        self._message = self.encode_message()
        return self._message

    def remove_devices(self, devices: Collection[str]) -> None:
        """Remove the rows of these devices. The batch keeps its number, and its share of the bytes in flight."""
        if not self.rows or not devices:
            return
        columns = wire.decode_body(self.body, self.rows)
        row_devices = decode_column_values(columns[-1]) if self.shared else [self.device] * self.rows
        kept = [index for index, device in enumerate(row_devices) if device not in devices]
        if len(kept) == self.rows:
            return

        self.rows = len(kept)
        self.body = wire.encode_columns([_select_rows(column, kept) for column in columns]) if kept else b""
        self._message = b""


def _select_rows(column: Column, indexes: list[int]) -> Column:
    all_values = decode_column_values(column)
    values = [all_values[index] for index in indexes]
    if column.type != "dictionary":
        return build_column(column.name, column.type, values)

    names: dict[str, int] = {}
    codes = [None if value is None else names.setdefault(value, len(names)) for value in values]
    return dictionary_column(column.name, codes, tuple(names))
