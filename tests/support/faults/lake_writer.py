"""A lake writer for crash tests. Run as `python -m tests.support.faults.lake_writer DIR TRANSACTIONS`.

Each transaction appends ROWS readings with their aggregates and advances the commit chain of job `readings`, partition
0. The rows' seq is the transaction's number in that chain. From GROWS_AT on, the readings also have a `unit` column.
Checkpoints are frequent, so a short run reaches every crash point. After a restart, the writer resumes from the chain
and stops at TRANSACTIONS.
"""

import sys

import pyarrow as pa

import lake
from lake.tables import delta
from lake.tables.aggregate import partials_from
from lake.tables.staging import PositionUpdate
from lake.transaction_log import checkpoint
from tests.support.data.lake_rows import readings

ROWS = 20
GROWS_AT = 4
STATE_BYTES = 20_000


def fill(directory: str, transactions: int) -> None:
    """Commit until the job's offset reaches `transactions`."""
    data_lake = lake.open(directory, create=True)
    data_lake._commits.publish()
    head = data_lake._commits.read_position("readings", 0)
    origin, offset = head.transaction, head.offset
    while offset < transactions:
        rows = readings(ROWS, seq=offset)
        if offset >= GROWS_AT:
            rows = rows.append_column("unit", pa.array(["V"] * ROWS))
        link = PositionUpdate(
            job="readings",
            partition=0,
            origin_transaction=origin,
            offset=offset + 1,
            topic_id="topic",
            last_record_crc=offset,
            state=bytes([offset % 256]) * STATE_BYTES,
        )
        prepared = data_lake._commits.prepare({"readings": rows, "readings_1m": partials_from(rows)}, [link])
        origin, offset = data_lake._commits.commit(prepared), offset + 1
        data_lake._commits.publish()


def run(directory: str, transactions: int) -> None:
    """Call `fill` with frequent checkpoints. This is the entry point of a separate process."""
    checkpoint.RECORDS_BETWEEN_MIN = 4
    delta.COMMITS_BETWEEN_CHECKPOINTS = 3
    fill(directory, transactions)


if __name__ == "__main__":
    run(sys.argv[1], int(sys.argv[2]))
