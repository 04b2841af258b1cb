"""Test the bridge process between a real broker and a real log, with scripted devices."""

import random
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from edgewater.protocol.dead_letter_records import decode_dead_letter, partition_for
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, batch_topic
from edgewater.protocol.wire import GapReason, Kind
from stream_jobs.checkpoints.records import decode_checkpoint
from stream_jobs.checkpoints.restore import try_decode_header
from stream_jobs.ingest.bridge.rounds import FLEET_DEVICES
from stream_jobs.kafka.client import LogClient
from tests.support.fakes.bridge_device import ScriptedDevice
from tests.support.processes import Product, edgewater
from tests.support.services.servers import Services
from tests.support.wait import DEADLINE_S, until

PARTITIONS = 2


def _bridge(services: Services, name: str = "bridge", *options: str, crash: str = "") -> Product:
    run_dir = services.directory / "run"
    command = edgewater(
        "bridge", "run", "--mqtt", services.mqtt_url, "--bootstrap-servers", services.bootstrap_servers,
        "--run-dir", run_dir, "--name", name, "--partitions", str(PARTITIONS), "--delivery-timeout-s", "3", *options,
    )  # fmt: skip
    return Product(run_dir, name, command, environment={"EDGEWATER_CRASH_POINT": crash} if crash else {})


def _ready(bridge: Product, timeout_s: float = DEADLINE_S) -> dict[str, Any]:
    def ready() -> dict[str, Any] | None:
        assert bridge.alive, f"{bridge.name} ended with {bridge.returncode}:\n{bridge.tail()}"
        found = bridge.status()
        return found if found is not None and found["ready"] else None

    return until(ready, timeout_s, f"{bridge.name} ready")


def _status(bridge: Product) -> dict[str, Any]:
    found = bridge.status()
    assert found is not None
    return found


def _drained(devices: list[ScriptedDevice], timeout_s: float = DEADLINE_S) -> None:
    until(lambda: all(device.drained for device in devices), timeout_s, f"{[(d.trimmed, d.accepted) for d in devices]}")


@contextmanager
def _log(services: Services) -> Iterator[LogClient]:
    with closing(LogClient(services.bootstrap_servers, client_id="checker")) as client:
        yield client


def _deduplicated(services: Services) -> dict[tuple[str, int, int], list[tuple[Kind, bytes]]]:
    """Deduplicate the log, and return the kind and body of the accepted records by (device, epoch, seq)."""
    found: dict[tuple[str, int, int], list[tuple[Kind, bytes]]] = {}
    with _log(services) as client:
        tables = client.tables()
        assert tables is not None
        for partition in range(PARTITIONS):
            dedup = PartitionDedup(partition, tables[0].partitions)
            start, end = client.offsets(LOG_BATCHES, partition)
            for record in client.read(LOG_BATCHES, partition, start, end):
                header, body = try_decode_header(record.value)
                verdict = dedup.apply(record.offset, record.append_time_ms, header)
                if header is not None and verdict.outcome is Outcome.ACCEPTED:
                    assert record.key == header.device.encode()
                    for seq in range(verdict.seq_first, verdict.seq_last + 1):
                        found.setdefault((header.device, header.epoch, seq), []).append((header.kind, bytes(body)))
    return found


def _check(services: Services, devices: list[ScriptedDevice]) -> None:
    """Assert that deduplication accepts each batch of the devices exactly once, with the right body."""
    deduplicated = _deduplicated(services)
    for device in devices:
        for seq in range(device.first_seq, device.accepted + 1):
            header, body = try_decode_header(device.message(seq))
            assert header is not None
            assert deduplicated[device.name, device.epoch, seq] == [(Kind.BATCH, bytes(body))], (device.name, seq)


def test_bridge_appends_each_batch_once_and_writes_a_checkpoint_on_sigterm(services: Services) -> None:
    devices = [ScriptedDevice(services.mqtt_url, f"pump-{n}") for n in range(3)]
    with _bridge(services) as bridge:
        _ready(bridge)
        for device in devices:
            device.__enter__()
            device.accept(300)
        _drained(devices)
        status = until(lambda: (s := _status(bridge))["durable_batches"] >= 900 and s)
        assert status["in_flight_records"] == 0
        assert status["durable_rows"] == 3 * sum(seq % 1000 + 1 for seq in range(1, 301))
        assert bridge.terminate() == 0
    for device in devices:
        device.__exit__()
    _check(services, devices)
    with _log(services) as client:
        offsets = 0
        for partition in range(PARTITIONS):
            records = list(client.read(LOG_CHECKPOINTS, partition, *client.offsets(LOG_CHECKPOINTS, partition)))
            offsets += max((decode_checkpoint(record.value).offset for record in records), default=0)
        assert offsets == 900
    with _bridge(services) as again:
        assert all(p["next_offset"] == p["checkpoint"] for p in _ready(again)["partitions"])


CRASHES = [
    "bridge.append.before:40", "bridge.append.after:40", "bridge.watermark.before:3", "bridge.watermark.after:3",
    "bridge.checkpoint.before:2", "bridge.checkpoint.after:2",
]  # fmt: skip
OFTEN = ("--checkpoint-records", "50", "--checkpoint-interval-s", "0.1")


@pytest.mark.extended
def test_bridge_loses_and_duplicates_nothing_when_killed_at_each_crash_point(services: Services) -> None:
    with ScriptedDevice(services.mqtt_url, "valve") as device:
        for crash in CRASHES:
            with _bridge(services, "bridge", *OFTEN, crash=crash) as bridge:
                # Traffic continues until the crash. The device's send window limits it.
                device.accept(300)
                until(lambda bridge=bridge, device=device: _crashed(bridge, device), what=crash)
                assert bridge.returncode == -signal.SIGKILL, crash
        with _bridge(services, "bridge", *OFTEN):
            _drained([device])
    _check(services, [device])


def _crashed(bridge: Product, device: ScriptedDevice) -> bool:
    if bridge.alive and device.drained:
        device.accept(50)
    return not bridge.alive


@pytest.mark.extended
def test_two_bridges_deliver_each_batch_once_when_bridges_broker_and_log_are_killed(
    services: Services, seed: int
) -> None:
    chance = random.Random(seed)
    devices = [ScriptedDevice(services.mqtt_url, f"meter-{n}") for n in range(4)]
    bridges = [_bridge(services, f"bridge-{n}", "--checkpoint-records", "200").start() for n in range(2)]
    for bridge in bridges:
        _ready(bridge)
    for device in devices:
        device.__enter__()
    victims: list[Any] = [*bridges, services.mqtt, services.log]
    chance.shuffle(victims)
    kills_in_flight = 0
    for victim in victims:
        before = [device.trimmed for device in devices]
        for device in devices:
            device.accept(400)
        until(lambda before=before: any(d.trimmed > b for d, b in zip(devices, before, strict=True)), what="traffic")
        time.sleep(chance.random() * 0.1)  # a seeded moment
        kills_in_flight += not all(device.drained for device in devices)
        victim.kill()
        victim.start()
    _drained(devices, 2 * DEADLINE_S)
    assert kills_in_flight >= 3
    for bridge in bridges:
        until(lambda bridge=bridge: _status(bridge)["in_flight_records"] == 0, what="appends settled")
        assert bridge.terminate() == 0
    for device in devices:
        device.__exit__()
    _check(services, devices)


@pytest.mark.extended
def test_bridge_records_a_misaddressed_batch_as_a_dead_letter_and_missing_seqs_as_lost(services: Services) -> None:
    device = ScriptedDevice(services.mqtt_url, "gauge")
    device.first_seq = 5
    with _bridge(services) as bridge:
        _ready(bridge)
        with device:
            device._client.publish(batch_topic("somebody-else"), device.message(9), qos=1)
            device.accept(8)
            _drained([device])
            status = until(lambda: (s := _status(bridge))["dead_letters"] == 1 and s, what="the dead letter")
        assert status["lost_records"] == 1
        texts = [alarm["text"] for alarm in status["alarms"]]
        assert "no longer has seqs 1 to 4" in bridge.stderr_path.read_text()
        assert any("somebody-else" in text and "rejected" in text for text in texts), texts
    with _log(services) as client:
        partition = partition_for(batch_topic("somebody-else"), PARTITIONS)
        records = client.read(LOG_BATCHES, partition, *client.offsets(LOG_BATCHES, partition))
        (letter,) = [decode_dead_letter(r.value) for r in records if try_decode_header(r.value)[0] is None]
    assert (letter.topic, letter.payload) == (batch_topic("somebody-else"), device.message(9))
    deduplicated = _deduplicated(services)
    assert [deduplicated[device.name, device.epoch, seq][0][0] for seq in (4, 5, 8)] == [
        Kind.SKIP,
        Kind.BATCH,
        Kind.BATCH,
    ]
    assert GapReason.LOST == 3


@pytest.mark.extended
def test_bridge_reports_an_unreachable_log_or_broker_and_resumes_when_it_returns(services: Services) -> None:
    services.log.kill()
    device = ScriptedDevice(services.mqtt_url, "fan")
    with _bridge(services) as bridge, device:
        until(lambda: (bridge.status() or {}).get("log") == "unreachable", what="status without a log")
        services.log.start()
        _ready(bridge)
        device.accept(50)
        _drained([device])
        services.log.kill()
        device.accept(500)
        until(lambda: _status(bridge)["log"] == "unreachable", what="the failed append")
        assert device.trimmed == 50
        services.mqtt.kill()
        until(lambda: _status(bridge)["mqtt"] != "connected", what="status without a broker")
        services.mqtt.start()
        services.log.start()
        _drained([device])
    _check(services, [device])


def test_bridge_with_too_many_shards_exits_1_and_names_the_setting(tmp_path: Path) -> None:
    bridge = Product(tmp_path, "bridge", edgewater("bridge", "run", "--shards", "300")).start()
    assert bridge.wait() == 1
    assert "shards is '300'" in bridge.tail()


@pytest.mark.extended
@pytest.mark.parametrize("version", ["3.1.1", "5"])
def test_fleet_gets_every_acknowledgement_that_the_bridge_sends(services: Services, version: str) -> None:
    with _bridge(services, "bridge", "--mqtt-version", version) as bridge, ExitStack() as stack:
        _ready(bridge)
        devices = [stack.enter_context(ScriptedDevice(services.mqtt_url, f"pump-{n}")) for n in range(FLEET_DEVICES)]
        for _ in range(3):
            for device in devices:
                device.accept(1)
            _drained(devices)

        def count_received() -> int:
            return sum(device.acknowledgement_messages for device in devices)

        until(lambda: _status(bridge)["durable_batches"] == 3 * FLEET_DEVICES, what="a recent status")
        until(lambda: _status(bridge)["acknowledgements"] == count_received(), what="all acknowledgements")
        assert _status(bridge)["mqtt_connects"] == 1
    _check(services, devices)
