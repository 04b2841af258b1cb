"""Test that each row is written once, in order, while shards move under load and processes are killed."""

import re
import signal
from collections import Counter
from pathlib import Path

import pytest

import lake
from edgewater import limits
from tests.support.cases import extended_except
from tests.support.fakes.worker_fakes import COUNTING_JOB
from tests.support.processes import Product, edgewater
from tests.support.services.servers import Services, embedded_services
from tests.support.services.shards_chain import PARTITIONS, ROWS, ShardsChain
from tests.support.wait import DEADLINE_S, until

CRASHES = {
    "embedded": ("bridge.move.out.before:3", "bridge.move.in.before:5"),
    "real": ("bridge.move.out.after:9", "bridge.move.in.after:7"),
}
"""Crash points before and after the OUT and IN markers of a shard move."""


@pytest.mark.parametrize("services", extended_except(["embedded", "real"], "embedded"), indirect=True)
def test_add_partitions_with_killed_bridge_and_worker_writes_each_row_once(services: Services, tmp_path: Path) -> None:
    crashes = CRASHES[services.kind]
    with ShardsChain(services, tmp_path) as chain:
        until(lambda: chain.count_lake_rows() > 200, what="rows in the lake")
        before = chain.partitions()
        chain.bridge.kill()
        adding = chain.start_shards_command("add-partitions", str(PARTITIONS + 1), "--timeout-s", str(2 * DEADLINE_S))
        try:
            until(lambda: len(chain.ends()) == PARTITIONS + 1, what="the new partition")
            until(lambda: chain.partitions() != before, what="the new table")
            for point in crashes:
                chain.run_until_killed(point)
                if point == crashes[-2]:
                    chain.worker.kill()
            chain.bridge.start()
            chain.worker.start()
            output, _ = adding.communicate(timeout=2 * DEADLINE_S)
        finally:
            adding.kill()
        assert adding.returncode == 0, output
        assert "every shard is where it belongs" in output
        moved = sum(old != new for old, new in zip(before, chain.partitions(), strict=True))
        assert {new for old, new in zip(before, chain.partitions(), strict=True) if old != new} == {PARTITIONS}
        share = moved / limits.SHARDS
        assert 0.5 / (PARTITIONS + 1) < share < 1.6 / (PARTITIONS + 1), moved
        reached = chain.ends()[PARTITIONS]
        until(lambda: chain.ends()[PARTITIONS] > reached + 100, 2 * DEADLINE_S, "batches in the new partition")
        chain.quiet()
        rows = chain.check()
    print(f"figure: {services.kind}: {moved} of {limits.SHARDS} shards moved ({share:.3f}), {rows} rows, {crashes}")


@pytest.mark.extended
def test_move_with_paused_bridge_then_balance_evens_the_load_and_processes_each_row_once(tmp_path: Path) -> None:
    (job := tmp_path / "counting.py").write_text(COUNTING_JOB)
    with embedded_services(tmp_path) as services, ShardsChain(services, tmp_path, devices=12) as chain:
        other = chain.start_process(chain.bridge_named("bridge-2"))
        chain.start_process(chain.worker_named("worker-2"))
        chain.start_process(
            Product(chain.run_dir, "counting", edgewater("worker", "run", "--job", job, "--lake", chain.lake))
        )
        until(lambda: (other.status() or {}).get("ready"), what="the other bridge")
        chain.bridge.signal(signal.SIGSTOP)
        chain.shards("move", "0-255", "--to", "1")
        assert Counter(chain.partitions()) == {1: limits.SHARDS}
        ends = chain.ends()
        until(lambda: chain.ends()[1] > ends[1] + 60, what="a skewed load")
        chain.bridge.signal(signal.SIGCONT)
        until(lambda: (chain.bridge.status() or {}).get("table") == 2, what="the woken bridge to follow")
        chain.burst(100)
        chain.resume()
        output = chain.shards("balance", "--ratio-max", "1.1")
        now, then = (float(text) for text in re.findall(r"(\d+\.\d+) (?:now|then)", output))
        assert now > 2.0, output
        assert then < 1.3, output
        chain.worker.kill()
        chain.drain()
        ends = chain.ends()
        chain.burst(30)
        grown = [after - before for after, before in zip(chain.ends(), ends, strict=True)]
        measured = max(grown) / (sum(grown) / PARTITIONS)
        assert measured < 1.7, grown
        chain.quiet()
        rows = chain.check()
        with lake.open(chain.lake) as here:
            until(lambda: "counts" in (now := here.snapshot()).tables and now.rows("counts") >= rows, what="each count")
            counted = here.query("SELECT device, list(rows ORDER BY rows) AS numbers FROM counts GROUP BY ALL").dicts()
        wanted = {device.name: [*range(1, device.accepted * ROWS + 1)] for device in chain.devices}
        assert {one["device"]: one["numbers"] for one in counted} == wanted
    print(f"figure: heaviest over mean {now:.2f} before, {then:.2f} planned, {measured:.2f} after; {rows} rows")
