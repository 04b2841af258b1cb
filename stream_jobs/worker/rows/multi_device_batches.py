"""Split a batch with rows of several devices into one batch per device.

This is needed only when a step fails for such a batch, so that only the failing device's rows become a dead letter.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from edgewater.protocol.batch_to_rows import decode_column_values
from edgewater.protocol.child_batches import is_child_batch, split_children
from edgewater.protocol.columns import build_column
from edgewater.protocol.wire import decode_columns, decode_header, encode_batch, encode_columns
from stream_jobs.jobs.arrow_columns import DecodedBatch, StreamColumns, build_batch, match_declared_columns

_DevicePart = tuple[str, DecodedBatch, bytes]
"""A device, the batch with its rows, and that batch's message."""


def split_by_device(batch: DecodedBatch, message: bytes, columns: StreamColumns) -> Iterator[_DevicePart]:
    """Yield each device's part of `batch`, which was decoded from `message` and has the schema `columns`."""
    if not is_child_batch(batch.header):
        yield from _split_mapped_devices(batch, columns)
        return
    for child, child_message in split_children(message).items():
        header, body = decode_header(child_message)
        part = build_batch(header, decode_columns(header, body), batch.received_at_us)
        yield child, replace(part, columns=match_declared_columns(part.columns, columns)), child_message


def _split_mapped_devices(batch: DecodedBatch, columns: StreamColumns) -> Iterator[_DevicePart]:
    assert batch.devices is not None
    header = batch.header
    indexes_by_device: dict[str, list[int]] = {}
    for row, device in enumerate(decode_column_values(batch.devices)):
        indexes_by_device.setdefault(device, []).append(row)
    values = [decode_column_values(column) for column in batch.columns]
    for device, indexes in indexes_by_device.items():
        body = encode_columns(
            [
                build_column(name, type_name, [column_values[row] for row in indexes])
                for (name, type_name), column_values in zip(columns.items(), values, strict=True)
            ]
        )
        message = encode_batch(
            body,
            device=device,
            epoch=header.epoch,
            seq=header.seq_first,
            rows=len(indexes),
            stream=header.stream,
            function=header.function,
            function_version=header.function_version,
            trace=header.trace,
        )
        device_header, device_body = decode_header(message)
        yield (
            device,
            replace(batch, header=device_header, columns=decode_columns(device_header, device_body), devices=None),
            message,
        )
