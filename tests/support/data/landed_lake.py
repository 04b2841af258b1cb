"""Build a small lake like the default job's: readings, aggregates, dead letters, gaps and deduplication state.

It has three devices and one partition.
"""

from datetime import UTC, datetime
from pathlib import Path

import pyarrow as pa

import lake
from edgewater import limits
from edgewater.protocol import wire
from edgewater.protocol.columns import Column
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.names import new_epoch
from edgewater.protocol.wire import decode_header
from lake.tables.aggregate import partials_from
from lake.tables.schema import DEAD_LETTERS, READINGS, SKIPPED
from lake.tables.staging import PositionUpdate
from tests.support.data.lake_rows import START_US, readings

EPOCHS = {"pi4": new_epoch(START_US, 4, 0), "pi5": new_epoch(START_US, 5, 0), "door": new_epoch(START_US, 6, 0)}
TRACEBACK = 'step alert raised ValueError: \x1b[31mbad\nTraceback (most recent call last):\n  File "job.py", line 3'

_BODY = wire.encode_columns([Column("i", "int64", 1, None, (bytes(8),))])


def moment(seconds: float) -> datetime:
    """Return the time `seconds` after the first reading."""
    return datetime.fromtimestamp(START_US / 1e6 + seconds, UTC)


def dedup_of(batches: dict[str, int]) -> PartitionDedup:
    """Return the deduplication state after this many batches per device, with the last device's epoch closed."""
    dedup = PartitionDedup(0, [0] * limits.SHARDS)
    for device, count in batches.items():
        for seq in range(1, count + 1):
            content = wire.encode_batch(_BODY, device=device, epoch=EPOCHS[device], seq=seq, rows=1, stream="readings")
            dedup.apply(dedup.next_offset, START_US // 1000, decode_header(content)[0])
    close = wire.encode_close(device=device, epoch=EPOCHS[device], seq_last=count)
    dedup.apply(dedup.next_offset, START_US // 1000, decode_header(close)[0])
    return dedup


def landed_lake(directory: Path) -> lake.Lake:
    """Create the sample lake.

    It has ten readings each from pi4 and pi5, and two dead letters and two gaps from pi4. One more dead letter is from
    pi6 itself, and one has no device.
    """
    data_lake = lake.open(directory, create=True)
    rows = pa.concat_tables([readings(10, device=device).cast(READINGS) for device in ("pi4", "pi5")])
    letters = pa.table(
        {
            "payload": [b'{"a": 1}', b"\xed\x47\x00\x1b[2J" * 1000, None, "Zeile 17;grün\n".encode()],
            "reason": ["not a batch", TRACEBACK, "no header", "line 17: not a number"],
            "topic": ["edgewater.batches", "edgewater.batches", "zigbee2mqtt/x", "file.csv:17"],
            "partition": pa.array([0, 0, 0, None], pa.int32()),
            "offset": [7, 7, 9, None],
            "device": ["pi4", "pi4", None, "pi6"],
            "epoch": [EPOCHS["pi4"], EPOCHS["pi4"], None, 3],
            "seq": [2, 2, None, 1],
            "received_at": [moment(0), moment(1), moment(2), moment(3)],
            "job": [None, "alerts", None, None],
            **{name: [None] * 4 for name in ("step_table", "row_key", "row_ts")},
            **{name: [None] * 4 for name in ("source", "source_offset", "source_key", "source_ts")},
        },
        schema=DEAD_LETTERS,
    )
    gaps = pa.table(
        {
            "device": ["pi4", "pi4"],
            "epoch": [EPOCHS["pi4"]] * 2,
            "seq_first": [3, 5],
            "seq_last": [4, 5],
            "stream": ["readings", None],
            "rows": [12, None],
            "reason": ["dropped", "lost"],
            "received_at": [moment(1), moment(2)],
        },
        schema=SKIPPED,
    )
    link = PositionUpdate(
        job="readings",
        partition=0,
        origin_transaction=0,
        offset=12,
        topic_id="t",
        last_record_crc=None,
        state=dedup_of({"pi4": 5, "pi5": 1}).to_bytes(),
    )
    data_lake._commits.write(
        {"readings": rows, "readings_1m": partials_from(rows), "dead_letters": letters, "skipped": gaps}, [link]
    )
    data_lake.close()
    return data_lake
