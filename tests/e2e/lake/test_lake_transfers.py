"""Test multi-table transactions from several processes, with kills and with a stalled lease holder."""

import os
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import lake
from tests.support.faults.lake_transfers import ACCOUNTS, AMOUNT, APPENDS, accounts
from tests.support.processes import ROOT, python_module
from tests.support.wait import until

MOVES = 4
KILLED_AT = [
    "lake.prepare.after_rest",
    "lake.decide.after_link:2",
    "lake.apply.after_commit:2",
    "lake.publish.before_link",
]
_STATE = (
    "SELECT (SELECT sum(amount)::BIGINT FROM accounts_a) AS a, (SELECT sum(amount)::BIGINT FROM accounts_b) AS b, "
    "(SELECT count(*) FROM accounts_a) + (SELECT count(*) FROM accounts_b) AS accounts, "
    "count(*) AS moves, coalesce(sum(amount), 0)::BIGINT AS moved FROM moves"
)


@contextmanager
def _process(*arguments: str | Path, point: str = "") -> Iterator[subprocess.Popen[str]]:
    environment = os.environ | ({"EDGEWATER_CRASH_POINT": point} if point else {})
    process = subprocess.Popen(
        python_module("tests.support.faults.lake_transfers", *arguments),
        cwd=ROOT, env=environment, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
    )  # fmt: skip
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


def _whole(here: lake.Lake) -> dict[str, Any]:
    """Assert that the latest snapshot preserves the total of both account tables. Return its sums and counts."""
    state: dict[str, Any]
    (state,) = here.snapshot().query(_STATE).arrow().to_pylist()
    assert state["accounts"] == 2 * ACCOUNTS, state
    assert state["a"] == ACCOUNTS * AMOUNT - state["moved"], state
    assert state["b"] == ACCOUNTS * AMOUNT + state["moved"], state
    return state


@pytest.mark.extended
def test_concurrent_transfers_with_kills_keep_the_total_constant_in_every_snapshot(tmp_path: Path) -> None:
    directory = tmp_path / "lake"
    here = accounts(str(directory))
    seen = moves = kills = 0
    acknowledged: Counter[tuple[str, int]] = Counter()

    def run(points: list[str]) -> None:
        nonlocal seen, moves, kills
        with (
            _process("move", directory, "p0", str(MOVES), "0", point=points[0]) as p0,
            _process("move", directory, "p1", str(MOVES), "1", point=points[1]) as p1,
            _process("move", directory, "p2", str(MOVES), "2", point=points[2]) as p2,
            _process("move", directory, "p3", str(MOVES), "3", point=points[3]) as p3,
        ):
            processes = [p0, p1, p2, p3]
            while any(process.poll() is None for process in processes):
                state = _whole(here)
                assert state["moves"] >= moves
                seen, moves = seen + 1, state["moves"]
            for name, process in enumerate(processes):
                assert process.returncode in ((0, -signal.SIGKILL) if points[name] else (0,))
                kills += process.returncode != 0
                lines = process.communicate()[0].split()
                acknowledged.update((f"p{name}", int(line)) for line in lines)

    run(KILLED_AT)
    run(["", "", "", ""])
    assert kills >= 2
    assert _whole(here)["moves"] == 4 * MOVES
    found = here.query("SELECT name, n FROM moves").arrow().to_pylist()
    assert Counter((row["name"], row["n"]) for row in found) == {
        (f"p{p}", n): 1 for p in range(4) for n in range(MOVES)
    }
    assert set(acknowledged) <= {(row["name"], row["n"]) for row in found}
    here._commits.examine(mend=True)
    assert here._commits.examine().findings == []
    print(f"figure: lake transfers: {seen} snapshots of 4 processes with {kills} kills, 0 violations")


@pytest.mark.parametrize(
    ("how", "point"),
    [
        ("stopped", "lake.apply.after_commit"),
        pytest.param("disconnected", "lake.apply.before_commit", marks=pytest.mark.extended),
    ],
)
def test_stalled_lease_holder_is_replaced_and_fenced_without_duplicates(
    tmp_path: Path, how: str, point: str, record_property
) -> None:
    directory = tmp_path / "lake"
    here = lake.open(directory, create=True)
    with _process("hold", directory, point, how) as holder:
        assert holder.stdout is not None
        assert holder.stdin is not None
        while holder.stdout.readline().strip() != "disturbed":
            pass
        assert here._commits.progress().waiting == 1
        began_s = time.monotonic()
        with here.transaction() as t:
            t.append("mine", pa.table({"n": [1]}))
        took_s = time.monotonic() - began_s
        assert here.query("SELECT count(*) AS n FROM held").arrow()["n"].to_pylist() == [2]
        if how == "stopped":
            holder.send_signal(signal.SIGCONT)
        holder.stdin.write("go\n")
        holder.stdin.flush()
        until(lambda: holder.poll() is not None, what="the holder to end")
        assert holder.returncode == 0
    assert sorted(here.query("FROM held").arrow()["n"].to_pylist()) == list(range(APPENDS))
    assert here.query("FROM mine").arrow().num_rows == 1
    assert here._commits.examine(deep=True).findings == []
    record_property("lake applier away, hand-over, s", took_s)
