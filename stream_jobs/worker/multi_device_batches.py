"""A batch with rows of several devices, taken apart into what each of them would have sent.

Only where a step fails for such a batch: what is put aside then is one device's, not that of all who came with it.
"""

from __future__ import annotations

from collections.abc import Iterator

from edgewater.protocol.batch_to_rows import values_of
from edgewater.protocol.columns import column_of
from edgewater.protocol.wire import decode_columns, decode_header, encode_batch, encode_columns
from stream_jobs.jobs.arrow_columns import Batch, StreamColumns

__all__ = ["by_device"]


def by_device(batch: Batch, columns: StreamColumns) -> Iterator[tuple[Batch, bytes]]:
    """The batch of each device in `batch`, whose columns are `columns`, and its message."""
    assert batch.devices is not None
    header = batch.header
    rows: dict[str, list[int]] = {}
    for row, device in enumerate(values_of(batch.devices)):
        rows.setdefault(device, []).append(row)
    values = [values_of(column) for column in batch.columns]
    for device, theirs in rows.items():
        body = encode_columns(
            [
                column_of(name, type_name, [each[row] for row in theirs])
                for (name, type_name), each in zip(columns.items(), values, strict=True)
            ]
        )
        message = encode_batch(
            body,
            device=device,
            epoch=header.epoch,
            seq=header.seq_first,
            rows=len(theirs),
            stream=header.stream,
            function=header.function,
            function_version=header.function_version,
            trace=header.trace,
        )
        own, sent = decode_header(message)
        yield batch._replace(header=own, columns=decode_columns(own, sent), devices=None), message
