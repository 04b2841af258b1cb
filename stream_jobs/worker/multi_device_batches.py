"""Split a batch with rows of several devices into one batch per device.

This is needed only when a step fails for such a batch, so that only the failing device's rows become a dead letter.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from edgewater.protocol.batch_to_rows import decode_column_values
from edgewater.protocol.columns import build_column
from edgewater.protocol.wire import decode_columns, decode_header, encode_batch, encode_columns
from stream_jobs.jobs.arrow_columns import DecodedBatch, StreamColumns

__all__ = ["split_by_device"]


def split_by_device(batch: DecodedBatch, columns: StreamColumns) -> Iterator[tuple[DecodedBatch, bytes]]:
    """Yield each device's batch together with its encoded message. `columns` is the schema of `batch`."""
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
            replace(batch, header=device_header, columns=decode_columns(device_header, device_body), devices=None),
            message,
        )
