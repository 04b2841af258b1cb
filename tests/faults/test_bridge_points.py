"""Kill the bridge and `edgewater shards` at rarely reached crash points."""

import os
import signal
from contextlib import closing
from pathlib import Path

import pytest
from kafka import KafkaAdminClient

from edgewater import limits
from edgewater.protocol.topics import LOG_BATCHES
from stream_jobs.kafka.client import LogClient
from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.services.servers import embedded_services
from tests.support.services.shards_chain import ShardsChain
from tests.support.wait import DEADLINE_S, until

FIRST_TABLE = ("shards.first_table.before", "shards.first_table.after")
REPLACE = ("bridge.replace.before", "bridge.replace.written", "bridge.replace.after")
TABLE = ("shards.table.before", "shards.table.after")
FINISH = ("shards.finish.before:3", "shards.finish.after:3")
MOVED = range(41)


def run_shards_until_killed(chain: ShardsChain, point: str, *arguments: str) -> None:
    """Run `edgewater shards ...` and assert that it is killed at `point`."""
    command = edgewater("shards", *arguments, "--bootstrap-servers", chain.services.bootstrap_servers)
    done = run(command, env=os.environ | {"EDGEWATER_CRASH_POINT": point})
    assert done.returncode == -signal.SIGKILL, f"{point}: {done.stdout}{done.stderr}"


def count_shard_tables(chain: ShardsChain) -> int:
    """Return the number of valid shard tables."""
    with closing(LogClient(chain.services.bootstrap_servers)) as client:
        return len(client.all_tables())


@pytest.mark.extended
def test_each_row_lands_once_after_kills_at_rare_bridge_and_shard_crash_points(tmp_path: Path) -> None:
    """The points cover the first shard table, checkpoint replacement, shard moves and `edgewater shards finish`."""
    with embedded_services(tmp_path) as services:
        chain = ShardsChain(services, tmp_path, devices=6)
        for point in FIRST_TABLE:
            chain.run_until_killed(point)
        with chain:
            assert count_shard_tables(chain) == 1
            until(lambda: chain.count_lake_rows() > 100, what="rows in the lake")
            _kill_during_topic_replacement(chain)
            _kill_during_move(chain)
            _kill_during_finish(chain)
            chain.quiet()
            rows = chain.check()
    print(f"figure: killed at {len(FIRST_TABLE + REPLACE + TABLE + FINISH)} rare points, {rows} rows landed once")


def _kill_during_topic_replacement(chain: ShardsChain) -> None:
    """Delete the batches topic once all its rows have landed, so that the checkpoints no longer match the log."""
    chain.drain_to_lake()
    chain.bridge.terminate()
    with closing(KafkaAdminClient(bootstrap_servers=chain.services.bootstrap_servers)) as admin:
        admin.delete_topics([LOG_BATCHES])
    for point in REPLACE:
        chain.run_until_killed(point)
    chain.bridge.start()
    landed = chain.count_lake_rows()
    chain.resume()
    until(lambda: chain.count_lake_rows() > landed + 100, what="rows by way of the new topic")


def _kill_during_move(chain: ShardsChain) -> None:
    move = ("move", f"{MOVED[0]}-{MOVED[-1]}", "--to", "1", "--timeout-s", str(DEADLINE_S))
    run_shards_until_killed(chain, TABLE[0], *move)
    assert count_shard_tables(chain) == 1
    run_shards_until_killed(chain, TABLE[1], *move)
    assert count_shard_tables(chain) == 2
    assert "nothing to move" in chain.shards(*move)
    assert {chain.partitions()[shard] for shard in MOVED} == {1}


def _kill_during_finish(chain: ShardsChain) -> None:
    """Finish a shard move with `edgewater shards finish` while no bridge is running."""
    until(lambda: (chain.bridge.status() or {}).get("moving") == 0, what="the bridge to have moved the shards")
    chain.bridge.kill()
    chain.shards("move", f"0-{limits.SHARDS - 1}", "--to", "2", "--no-wait")
    for point in FINISH:
        run_shards_until_killed(chain, point, "finish")
    assert "every shard is where it belongs" in chain.shards("finish")
    chain.bridge.start()
