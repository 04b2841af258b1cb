"""One of several concurrent lake writers, which retries after faults as a worker does.

    python -m tests.support.faults.store_writer PLACE PARTITION TRANSACTIONS

Each transaction appends ROWS readings of the partition's device with their aggregates and advances the partition's
commit chain. The rows' seq is the transaction's number in that chain, from which a restarted writer resumes.
Checkpoints are frequent. Each step is tried up to `_TRIES` times on RetryError.
"""

import sys
from collections.abc import Callable

import lake
from edgewater.errors import RetryError
from lake.tables import delta
from lake.tables.aggregate import partials_from
from lake.tables.staging import PositionUpdate
from lake.transaction_log import checkpoint
from tests.support.data.lake_rows import readings

ROWS = 20
STATE_BYTES = 20_000
_TRIES = 10


def _retry[T](step: Callable[[], T]) -> T:
    for left in reversed(range(_TRIES)):
        try:
            return step()
        except RetryError as error:
            if not left:
                raise
            print(f"again: {error}", flush=True)
    raise AssertionError("the last try returns or raises")


def fill(location: str, partition: int, transactions: int) -> None:
    """Commit until the offset of `partition` reaches `transactions`."""
    data_lake = _retry(lambda: lake.open(location, create=True))
    head = _retry(lambda: data_lake._commits.read_position("readings", partition))
    origin, offset = head.transaction, head.offset
    while offset < transactions:
        rows = readings(ROWS, seq=offset, device=f"pi{partition}")
        link = PositionUpdate(
            job="readings",
            partition=partition,
            origin_transaction=origin,
            offset=offset + 1,
            topic_id="topic",
            last_record_crc=offset,
            state=bytes([offset % 256]) * STATE_BYTES,
        )
        appends = {"readings": rows, "readings_1m": partials_from(rows)}
        prepared = _retry(lambda: data_lake._commits.prepare(appends, [link]))  # noqa: B023 - called at once
        origin = _retry(lambda: data_lake._commits.commit(prepared))  # noqa: B023 - called at once
        offset += 1
        _retry(data_lake._commits.publish)
    _retry(data_lake.close)


def check_snapshot(snapshot: lake.Snapshot) -> int:
    """Assert that the snapshot's rows and aggregates agree, and return its number of transactions."""
    result = snapshot.query(
        "SELECT count(*) AS rows, count(DISTINCT (device, seq, row)) AS identities, "
        "count(DISTINCT (device, seq)) AS transactions, "
        "(SELECT coalesce(sum(count), 0)::BIGINT FROM readings_1m) AS counted FROM readings"
    )
    (row,) = result.arrow().to_pylist()
    assert row["rows"] == row["identities"] == row["counted"] == row["transactions"] * ROWS, row
    return int(row["transactions"])


if __name__ == "__main__":
    checkpoint.RECORDS_BETWEEN_MIN = 4
    delta.COMMITS_BETWEEN_CHECKPOINTS_REMOTE = 4  # type: ignore[attr-defined]
    fill(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
