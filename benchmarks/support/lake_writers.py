"""A subprocess of `lake_speed.py` that commits small transactions until a deadline.

    python benchmarks/support/lake_writers.py KIND PLACE NUMBER

KIND is one of `KINDS`. The process commits once, prints "ready" and reads the deadline, a `time.time()` value, from
standard input. It stops after the first transaction that ends past the deadline. It then prints one JSON line with each
transaction's milliseconds, the abandoned transactions, and CPU and wall seconds. The rows of abandoned transactions are
not expected in the table.
"""

from __future__ import annotations

import json
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pyarrow as pa

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

__all__ = ["KINDS", "ROWS", "TABLES", "rows_of"]

ROWS = 20
"""Of each table in a transaction."""
TABLES = ("readings_a", "readings_b")
_START_US = 1_790_000_000_000_000

Transact = Callable[[int], None]
"""Make transaction number n of this process; an exception when it is given up."""


def rows_of(writer: int, number: int) -> pa.Table:
    """What transaction `number` of a writer appends to each table."""
    begin = _START_US + number * ROWS * 1_000_000
    return pa.table(
        {
            "ts": pa.array([begin + i * 1_000_000 for i in range(ROWS)], pa.timestamp("us", tz="UTC")),
            "value": [20.0 + i for i in range(ROWS)],
            "writer": [writer] * ROWS,
            "seq": [number] * ROWS,
            "row": pa.array(range(ROWS), pa.int32()),
        }
    )


def _transaction(place: str, writer: int, tables: tuple[str, ...]) -> Transact:
    """A user's transaction: readers see it when it returns."""
    import lake

    here = lake.open(place)

    def transact(number: int) -> None:
        rows = rows_of(writer, number)
        with here.transaction() as t:
            for table in tables:
                t.append(table, rows)

    return transact


def _chain(place: str, writer: int) -> Transact:
    """What a worker does with a partition: it decides one step while a thread applies what is decided."""
    from edgewater.errors import RetryError
    from lake.commits import open_commits
    from lake.tables.staging import PositionUpdate

    here = open_commits(place)
    origin = here.read_position("benchmark", writer).transaction
    decided = threading.Event()

    def applying() -> None:
        while True:
            decided.wait()
            decided.clear()
            try:
                here.publish()
            except RetryError as error:
                print(f"not applied yet: {error}", file=sys.stderr)

    threading.Thread(target=applying, daemon=True).start()

    def transact(number: int) -> None:
        nonlocal origin
        rows = rows_of(writer, number)
        link = PositionUpdate(
            job="benchmark", partition=writer, origin_transaction=origin, offset=number + 1,
            topic_id="", last_record_crc=None, state=b"x" * 200,
        )  # fmt: skip
        origin = here.commit(here.prepare(dict.fromkeys(TABLES, rows), [link]))
        decided.set()

    return transact


def _deltalake(place: str, writer: int) -> Transact:
    """deltalake alone, one table, with as many tries as it makes by itself."""
    from deltalake import write_deltalake

    def transact(number: int) -> None:
        write_deltalake(f"{place}/{TABLES[0]}", rows_of(writer, number), mode="append")

    return transact


KINDS: dict[str, Callable[[str, int], Transact]] = {
    "two tables": lambda place, writer: _transaction(place, writer, TABLES),
    "one table": lambda place, writer: _transaction(place, writer, TABLES[:1]),
    "chains": _chain,
    "deltalake": _deltalake,
}


def main() -> None:
    """See the module."""
    kind = sys.argv[1]
    place = sys.argv[2]
    writer = int(sys.argv[3])
    transact = KINDS[kind](place, writer)
    transact(0)  # loads what is loaded when it is used first
    print("ready", flush=True)
    end_s = float(sys.stdin.readline())
    before_s = time.process_time()
    begun_s = time.time()
    milliseconds = []
    given_up = []
    number = 1
    while time.time() < end_s:
        began_s = time.perf_counter()
        try:
            transact(number)
        except Exception as error:  # noqa: BLE001 - deltalake has no one class for it; each is printed
            given_up.append(number)
            print(f"{kind} {writer} gave up {number}: {error}", file=sys.stderr)
        else:
            milliseconds.append((time.perf_counter() - began_s) * 1000)
        number += 1
    found = {"ms": milliseconds, "given_up": given_up, "cpu_s": time.process_time() - before_s}
    found["seconds"] = time.time() - begun_s
    print(json.dumps(found), flush=True)


if __name__ == "__main__":
    main()
