"""Test that the rows of a bridge whose loop hangs arrive through its partner."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater.protocol.sharding import shard_of
from tests.e2e.bridge.test_many_bridges import OPTIONS, all_progress, settled
from tests.support.services.servers import Services
from tests.support.services.shards_chain import ShardsChain
from tests.support.wait import DEADLINE_S, until


@contextlib.contextmanager
def hang_loop(crash_point_file: Path) -> Iterator[None]:
    """Block the loop in the middle of its work, as a dead disk would. It reads this file at each crash point."""
    os.mkfifo(crash_point_file)
    with crash_point_file.open("w"):  # This returns once the loop has opened the other end.
        yield
        crash_point_file.unlink()


@pytest.mark.timeout(5 * DEADLINE_S)
@pytest.mark.parametrize("services", ["embedded", pytest.param("real", marks=pytest.mark.extended)], indirect=True)
def test_rows_of_a_hung_bridge_arrive_once_through_its_partner(services: Services, tmp_path: Path) -> None:
    with ShardsChain(services, tmp_path, devices=10, options=OPTIONS) as chain:
        hanging = chain.bridge_named("bridge-2", *OPTIONS)
        hanging.environment = {"EDGEWATER_CRASH_POINT": f"@{tmp_path / 'crash-point'}"}
        bridges = [chain.bridge, chain.start_process(hanging)]
        _, its_shards = settled(bridges)
        its_devices = [device for device in chain.devices if shard_of(device.name) in its_shards]
        assert its_devices

        with hang_loop(tmp_path / "crash-point"):
            accepted_count = its_devices[0].accepted
            until(lambda: its_devices[0].trimmed > accepted_count, what="an acknowledgement from the partner")
            chain.drain_to_lake()
            chain.resume()

        # The loop continues with the messages that it held, which the partner has stored meanwhile.
        until(lambda: hanging.status()["shards"] == 0, what="the bridge to see that it has lost its shards")
        settled(bridges)
        all_progress(chain)
        chain.quiet()
        chain.check()
