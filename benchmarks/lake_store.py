"""Compare transactions and bulk writes on an object store with those in a directory.

    python benchmarks/lake_store.py
    python benchmarks/lake_store.py --transactions 100 --rows 5000000

The store is a local moto server, which is slow per request but has no network latency. The figures therefore show how
much the code asks of a store, not how fast a real store is. Plain conditional puts and file uploads are measured as a
baseline.

The output shows one writer's transactions per second (100 readings with aggregates, each published) with p50 and p99,
bulk rows per second, requests per transaction, and ratios to the directory. The exit status is 1 unless each row is
stored exactly once. All `--rows` readings are held in memory.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pyarrow as pa

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.measure import percentile, row
from lake.stores.object_store import ObjectStorage
from lake.stores.object_store_url import StoreAddress
from lake.tables.aggregate import partials_from
from tests.support.data.lake_rows import readings
from tests.support.faults.fault_proxy import FaultProxy, Faults
from tests.support.services.moto_server import Moto

BUCKET = "benchmark"
ROWS_A_TRANSACTION = 100
LANDINGS = 3


@dataclass(frozen=True, slots=True)
class Measured:
    """What one place did."""

    seconds: list[float]
    landed_rows_s: float
    right: bool


def _landing(count: int) -> pa.Table:
    block = readings(min(count, 10_000), names=[f"name-{number}" for number in range(10)])
    table = pa.concat_tables([block] * (count // len(block)))
    return table.set_column(table.schema.get_field_index("row"), "row", pa.array(range(len(table)), pa.int32()))


def measured(place: str, transactions: int, rows: pa.Table) -> Measured:
    """Fill a new lake at `place`."""
    with lake.open(place, create=True) as here:
        seconds = []
        for seq in range(transactions + 1):
            small = readings(ROWS_A_TRANSACTION, seq=seq)
            appends = {"readings": small, "readings_1m": partials_from(small)}
            start_s = time.perf_counter()
            here.commit(appends)
            seconds.append(time.perf_counter() - start_s)
        landed = []
        for seq in range(LANDINGS):
            start_s = time.perf_counter()
            here.commit({f"landed_{seq}": rows})
            landed.append(len(rows) / (time.perf_counter() - start_s))
        counts = here.query("SELECT count(*) AS n, count(DISTINCT (seq, row)) AS one FROM readings").arrow().to_pylist()
        wanted = (transactions + 1) * ROWS_A_TRANSACTION
        right = counts == [{"n": wanted, "one": wanted}]
        for seq in range(LANDINGS):
            counted = here.query(f"SELECT count(*) AS n, count(DISTINCT row) AS one FROM landed_{seq}")  # noqa: S608
            right &= counted.arrow().to_pylist() == [{"n": len(rows), "one": len(rows)}]
        # The first one makes the tables.
        return Measured(seconds[1:], sorted(landed)[LANDINGS // 2], right)


def requests_a_transaction(store: Moto, transactions: int) -> float:
    """How often a writer that is alone asks the store for a transaction, applied and published."""
    with FaultProxy(store.port, Faults(0)) as proxy:
        os.environ["AWS_ENDPOINT_URL"] = proxy.endpoint
        with lake.open(f"s3://{BUCKET}/counted", create=True) as here:
            here.commit({"readings": readings(1, seq=0)})
            before = proxy.counts["passed"]
            for seq in range(transactions):
                here.commit({"readings": readings(1, seq=seq + 1)})
            found = proxy.counts["passed"] - before
        os.environ["AWS_ENDPOINT_URL"] = store.endpoint
    return found / transactions


def _rate(times: int, operation: Callable[[int], object]) -> float:
    start_s = time.perf_counter()
    for number in range(times):
        operation(number)
    return times / (time.perf_counter() - start_s)


def _file_put(storage: ObjectStorage, number: int, size: int) -> None:
    with storage.open_output(f"alone/{number}.parquet") as output:
        output.write(os.urandom(size))


def main() -> int:
    """Measure, print, and say whether it was right."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--transactions", type=int, default=50)
    parser.add_argument("--rows", type=int, default=2_000_000)
    parser.add_argument("--quick", action="store_true", help="a few seconds' worth")
    arguments = parser.parse_args()
    transactions, count = (3, 20_000) if arguments.quick else (arguments.transactions, arguments.rows)
    rows = _landing(count)
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as folder, Moto(Path(folder)) as store:
        os.environ |= store.environment()
        store.make_bucket(BUCKET)
        directory = measured(f"{folder}/lake", transactions, rows)
        remote = measured(f"s3://{BUCKET}/lake", transactions, rows)
        storage = ObjectStorage(StoreAddress.parse(f"s3://{BUCKET}/alone", os.environ))
        size = sum(file.stat().st_size for file in Path(folder, "lake/tables/landed_0").glob("*.parquet"))
        records_s = _rate(100, lambda number: storage.create(f"records/{number}", bytes(1000), "bench"))
        files_s = _rate(LANDINGS, lambda number: _file_put(storage, number, size))
        asked = requests_a_transaction(store, transactions)

    def rate(found: Measured) -> float:
        return len(found.seconds) / sum(found.seconds)

    print(row("", "directory", "moto", "moto : directory"))
    print("|---|---|---|---|")
    print(row("transactions/s, one writer", rate(directory), rate(remote), rate(remote) / rate(directory)))
    for share in (0.5, 0.99):
        one, two = (percentile(found.seconds, share) * 1000 for found in (directory, remote))
        print(row(f"commit p{share * 100:.0f}, ms", one, two, two / one))
    landed = remote.landed_rows_s / directory.landed_rows_s
    print(row(f"landing, rows/s, {len(rows):,} a time", directory.landed_rows_s, remote.landed_rows_s, landed))
    print(row("requests a transaction", "-", asked, "-"))
    print(row("the store alone, puts of a record/s", "-", records_s, "-"))
    print(row("the store alone, landing's files as rows/s", "-", files_s * len(rows), "-"))
    right = directory.right and remote.right
    print("each row is in both places once" if right else "WRONG: a place does not hold each row once")
    return 0 if right else 1


if __name__ == "__main__":
    sys.exit(main())
