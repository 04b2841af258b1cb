"""Test that each row is written once while bridge and worker processes start, stop, die and pause."""

import json
import os
import random
import signal
import time
from pathlib import Path

import pytest
from kafka import errors as kafka_errors
from kafka.admin import KafkaAdminClient

from edgewater import limits
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS
from stream_jobs.jobs.default_job import DEFAULT_JOB
from stream_jobs.kafka.client import LogClient, get_consumer_group
from stream_jobs.shard_sets import parse_shards
from tests.support.cases import extended_except
from tests.support.forked import run
from tests.support.processes import Product, edgewater
from tests.support.services.released import released_program, run_by, runs_release
from tests.support.services.released_wheels import LATEST_RELEASE
from tests.support.services.servers import Services
from tests.support.services.shards_chain import ShardsChain
from tests.support.wait import DEADLINE_S, until

SESSION_S = 2.0
STEPS = 10
OPTIONS = ("--session-timeout-s", str(SESSION_S))


def served(bridge: Product) -> frozenset[int]:
    """Return the shards in a bridge's status, or none if it is not running."""
    status = bridge.status() if bridge.alive else None
    text = (status or {}).get("shard_ranges", "")
    return parse_shards(text) if text else frozenset()


def settled(bridges: list[Product], timeout_s: float = DEADLINE_S) -> list[frozenset[int]]:
    """Wait until every shard has exactly one bridge and every bridge has a shard. Return each bridge's shards."""
    shares: list[frozenset[int]] = []

    def complete() -> bool:
        shares[:] = [served(bridge) for bridge in bridges]
        return all(shares) and sum(map(len, shares)) == limits.SHARDS == len(frozenset().union(*shares))

    until(complete, timeout_s, f"{limits.SHARDS} shards to be served once")
    return list(shares)


def moved(before: list[frozenset[int]], after: list[frozenset[int]]) -> int:
    """Return the number of shards whose bridge changed."""
    return sum(
        next((n for n, share in enumerate(before) if shard in share), -1)
        != next((n for n, share in enumerate(after) if shard in share), -1)
        for shard in range(limits.SHARDS)
    )


def flows(chain: ShardsChain, rows: int = 300) -> float:
    """Wait for `rows` more rows in the lake and return the seconds taken."""
    mark, began_s = chain.count_lake_rows(), time.monotonic()
    until(lambda: chain.count_lake_rows() >= mark + rows, what=f"{rows} more rows")
    return time.monotonic() - began_s


def all_progress(chain: ShardsChain, timeout_s: float = DEADLINE_S) -> float:
    """Wait until every device has another batch acknowledged and return the seconds taken."""
    before, began_s = [device.trimmed for device in chain.devices], time.monotonic()
    until(
        lambda: all(device.trimmed > was for device, was in zip(chain.devices, before, strict=True)), timeout_s,
        "progress of every device",
    )  # fmt: skip
    return time.monotonic() - began_s


def _deleted(admin: KafkaAdminClient, group: str) -> bool:
    """Try to delete the group and return whether that worked. A worker that just exited may still be a member."""
    try:
        admin.delete_groups([group])
    except kafka_errors.NonEmptyGroupError:
        return False
    return True


@pytest.mark.parametrize("services", extended_except(["embedded", "real"], "embedded"), indirect=True)
def test_bridge_joining_or_leaving_moves_only_its_share_of_shards(services: Services, tmp_path: Path) -> None:
    with ShardsChain(services, tmp_path, devices=20, options=OPTIONS) as chain:
        bridges = [chain.bridge]
        shares = settled(bridges)
        fractions, times = [], {}
        for count in (2, 3):
            bridges.append(chain.start_process(chain.bridge_named(f"bridge-{count}", *OPTIONS)))
            now = settled(bridges)
            fraction = moved([*shares, frozenset()], now) / limits.SHARDS
            assert 0.5 / count < fraction < 1.6 / count, (count, fraction)
            assert not any(after - before for before, after in zip(shares, now, strict=False)), "moved between the old"
            fractions.append(f"{fraction:.3f} of 1/{count}")
            shares = now
            times[f"{count} joined"] = all_progress(chain)
        bridges[1].kill()
        times["kill -9"] = all_progress(chain)
        left = settled([bridges[0], bridges[2]])
        assert moved([shares[0], shares[2]], left) == len(shares[1])
        bridges[2].terminate()
        times["SIGTERM"] = all_progress(chain)
        assert settled([bridges[0]]) == [frozenset(range(limits.SHARDS))]
        chain.quiet()
        rows = chain.check()
    shown = ", ".join(f"{name} {seconds:.2f} s" for name, seconds in times.items())
    print(f"figure: {services.kind}: moved {fractions}; every device goes on after: {shown}; {rows} rows once")


def has_whole_partitions(chain: ShardsChain, bridges: list[Product]) -> bool:
    """Return True if each partition's shards are served by one of the bridges, and each bridge has some."""
    table = chain.partitions()
    used = [{table[shard] for shard in served(bridge)} for bridge in bridges]
    return all(used) and sorted(partition for own in used for partition in own) == sorted(set(table))


def list_notes(chain: ShardsChain) -> list[str]:
    output = run(edgewater("status", "--dir", chain.directory, "--json"), timeout=DEADLINE_S).stdout
    return [note["text"] for note in json.loads(output)["notes"] if note["kind"] == "partitions"]


def sum_counter(bridges: list[Product], key: str) -> int:
    return sum((bridge.status() or {})[key] for bridge in bridges)


@pytest.mark.extended
def test_bridges_get_whole_partitions_after_adding_as_many_as_status_advises(
    services: Services, tmp_path: Path
) -> None:
    with ShardsChain(services, tmp_path, devices=20, options=(*OPTIONS, "--partitions", "1")) as chain:
        bridges = [chain.bridge, chain.start_process(chain.bridge_named("bridge-2", *OPTIONS))]
        settled(bridges)
        (note,) = until(lambda: list_notes(chain), what="the advice")
        assert note.endswith("run `edgewater shards add-partitions 8`")
        chain.shards("add-partitions", "8")
        until(lambda: has_whole_partitions(chain, bridges), what="whole partitions")
        until(lambda: not list_notes(chain), what="the advice to go")
        all_progress(chain)
        before = sum_counter(bridges, "read_back")
        chain.burst(30)
        stored = sum(device.accepted for device in chain.devices)
        until(lambda: sum_counter(bridges, "durable_batches") >= stored, what="the counters")
        # A bridge also reads back its first append after a reconnect. Sharing would read each of the 600 batches.
        assert sum_counter(bridges, "read_back") - before < 300
        chain.quiet()
        chain.check()


@pytest.mark.parametrize("services", ["embedded", pytest.param("real", marks=pytest.mark.extended)], indirect=True)
def test_released_bridge_shares_whole_partitions_and_is_upgraded_in_place(services: Services, tmp_path: Path) -> None:
    release = released_program(LATEST_RELEASE)
    with ShardsChain(services, tmp_path, devices=20, options=(*OPTIONS, "--partitions", "4")) as chain:
        # The long session lets the upgraded process take its old place in the group.
        other = chain.start_process(run_by(chain.bridge_named("other", "--session-timeout-s", "15"), release))
        bridges = [chain.bridge, other]
        until(lambda: has_whole_partitions(chain, bridges), what="whole partitions beside the release")
        assert runs_release(other, release)
        all_progress(chain)
        other.kill()
        run_by(other, None).start()
        until(lambda: has_whole_partitions(chain, bridges), what="whole partitions after the upgrade")
        all_progress(chain)
        chain.quiet()
        chain.check()


@pytest.mark.extended
@pytest.mark.parametrize("services", ["embedded"], indirect=True)
def test_bridges_get_shards_in_proportion_to_their_weights(services: Services, tmp_path: Path) -> None:
    with ShardsChain(services, tmp_path, devices=20, options=(*OPTIONS, "--weight", "3")) as chain:
        others = [chain.start_process(chain.bridge_named(f"light-{n}", *OPTIONS, "--weight", "1")) for n in range(2)]
        idle = chain.start_process(chain.bridge_named("idle", *OPTIONS, "--weight", "0"))
        until(lambda: (idle.status() or {}).get("ready"), what="the bridge without shards to be ready")
        shares = settled([chain.bridge, *others])
        assert 0.48 < len(shares[0]) / limits.SHARDS < 0.72, [len(share) for share in shares]
        flows(chain)
        chain.quiet()
        chain.check()
    print(f"figure: {services.kind}: weights 3, 1, 1 -> {[len(share) for share in shares]} shards")


@pytest.mark.parametrize("services", ["embedded"], indirect=True)
@pytest.mark.extended
def test_bridge_paused_beyond_its_session_resumes_without_duplicating_rows(services: Services, tmp_path: Path) -> None:
    with ShardsChain(services, tmp_path, devices=20, options=OPTIONS) as chain:
        second = chain.start_process(chain.bridge_named("bridge-2", *OPTIONS))
        settled([chain.bridge, second])
        flows(chain)
        os.kill(chain.bridge.pid, signal.SIGSTOP)
        try:
            until(lambda: len(served(second)) == limits.SHARDS, what="the other bridge to take over")
            assert len(served(chain.bridge)) > 0, "both say that they serve the same shards"
            flows(chain)
        finally:
            os.kill(chain.bridge.pid, signal.SIGCONT)
        settled([chain.bridge, second])
        flows(chain)
        chain.quiet()
        rows = chain.check()
    print(f"figure: {services.kind}: {rows} rows once")


@pytest.mark.parametrize("services", ["embedded"], indirect=True)
@pytest.mark.extended
def test_older_bridge_exits_when_another_joins_with_the_same_name(services: Services, tmp_path: Path) -> None:
    with ShardsChain(services, tmp_path, devices=20, options=OPTIONS) as chain:
        twin = chain.bridge_named(chain.bridge.name, *OPTIONS, run_dir=tmp_path / "twin")
        chain.start_process(twin)
        until(lambda: not chain.bridge.alive, what="the older of the two to end")
        assert chain.bridge.returncode == 1
        assert "another process has joined group edgewater-bridges as bridge" in chain.bridge.tail()
        settled([twin])
        flows(chain)
        chain.quiet()
        chain.check()


def consumed(chain: ShardsChain) -> list[int]:
    """Return the lake's offset for each partition."""
    partitions = (chain.worker.status() or {}).get("partitions", {})
    return [part["offset"] for _, part in sorted(partitions.items())]


@pytest.mark.parametrize("services", ["embedded"], indirect=True)
@pytest.mark.extended
def test_device_offline_beyond_log_retention_is_deduplicated_by_a_new_bridge(
    services: Services, tmp_path: Path
) -> None:
    with ShardsChain(services, tmp_path, devices=4, options=OPTIONS) as chain:
        device = chain.devices[0]
        until(lambda: device.trimmed > 20, what="batches of the device")
        device.pause()
        flows(chain)
        # Simulate a device that missed the acknowledgements of its last batches.
        device.trimmed = max(0, device.trimmed - 10)
        chain.quiet(others_of=device)
        until(lambda: consumed(chain) == chain.ends(), what="all that the log has to land")
        landed = chain.count_lake_rows()
        chain.bridge.terminate()  # This writes checkpoints for all its partitions.
        client = LogClient(services.bootstrap_servers)
        try:
            for partition, end in enumerate(chain.ends()):
                client.delete_records(LOG_BATCHES, partition, end)
                assert client.offsets(LOG_BATCHES, partition) == (end, end)
                assert client.offsets(LOG_CHECKPOINTS, partition)[1] > 0
        finally:
            client.close()
        chain.bridge = chain.start_process(chain.bridge_named("bridge-new", *OPTIONS))
        device.accept(5)
        device.resume()
        chain.quiet()
        assert chain.check() > landed
        assert (chain.bridge.status() or {})["lost_records"] == 0


@pytest.mark.parametrize("services", ["embedded"], indirect=True)
@pytest.mark.extended
def test_worker_writes_no_duplicates_after_its_group_offsets_are_deleted(services: Services, tmp_path: Path) -> None:
    with ShardsChain(services, tmp_path, devices=8, options=OPTIONS) as chain:
        flows(chain)
        chain.worker.terminate()
        mark = sum(device.accepted for device in chain.devices)
        admin = KafkaAdminClient(bootstrap_servers=services.bootstrap_servers)
        try:
            group = get_consumer_group(DEFAULT_JOB)
            assert admin.list_group_offsets(group)
            until(lambda: _deleted(admin, group), what="the group to be empty and deleted")
        finally:
            admin.close()
        until(lambda: sum(device.accepted for device in chain.devices) > mark + 100, what="batches that nobody lands")
        chain.worker.start()
        flows(chain)
        chain.quiet()
        rows = chain.check()
    print(f"figure: {services.kind}: {rows} rows once")


@pytest.mark.extended
def test_random_restarts_of_bridges_and_workers_write_each_row_once(
    services: Services, tmp_path: Path, seed: int
) -> None:
    choices = random.Random(seed)
    with ShardsChain(services, tmp_path, devices=20, options=OPTIONS) as chain:
        bridges = [chain.bridge, *(chain.start_process(chain.bridge_named(f"bridge-{n}", *OPTIONS)) for n in (2, 3))]
        workers = [chain.worker, *(chain.start_process(chain.worker_named(f"worker-{n}")) for n in (2, 3))]
        settled(bridges)
        done = []
        for _ in range(STEPS):
            group = choices.choice((bridges, workers))
            one = choices.choice(group)
            if not one.alive:
                one.start()
                done.append(f"start {one.name}")
            elif choices.random() < 0.5:
                one.kill()
                done.append(f"kill {one.name}")
            else:
                one.terminate()
                done.append(f"end {one.name}")
            if not any(other.alive for other in group):
                choices.choice(group).start()
            time.sleep(choices.uniform(0, 1.5))  # The next step happens at a random time.
        for one in (*bridges, *workers):
            if not one.alive:
                one.start()
        settled(bridges)
        flows(chain)
        chain.quiet()
        rows = chain.check()
    print(f"figure: {services.kind}, seed {seed}: {len(done)} steps ({', '.join(done)}); {rows} rows once")
