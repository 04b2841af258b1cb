"""Measure what each device costs in the components that keep state for all devices.

    python benchmarks/device_state.py [--devices 100000]
    python benchmarks/device_state.py --quick

The components run in this process, without a network. Each device has a name of 19 characters, one producer session
and five readings. Memory is what Python reports as allocated, and time is CPU time. shared_status.py measures
presence in the log. The exit status is 1 if a component has lost a device.
"""

import argparse
import contextlib
import random
import sys
import tempfile
import time
import tracemalloc
from collections import defaultdict
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pyarrow as pa

from edgewater.status.ingest import BridgeStatus, DevicesStatus

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.fleet import START_S
from benchmarks.support.measure import row
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.health_reports import make_report
from edgewater.protocol.names import new_epoch
from edgewater.protocol.shard_tables import first_table
from edgewater.protocol.wire import encode_batch, parse_message_header
from edgewater.status.status_file import StatusFile
from edgewater.system.clock import ManualClock
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.silence.no_data_rules import NoDataEvaluator
from edgewater_server.console.device_data.device_list import DeviceListCache
from edgewater_server.fleet.ca.authority import ANY_DEVICE, CertificateAuthority
from edgewater_server.fleet.ca.x509 import generate_key
from edgewater_server.status.device_stats import collect_all_devices, collect_device_stats, read_presence_list
from edgewater_server.status.reader import observe_stack
from lake.commits import open_commits
from lake.devices.registry import read_registry, update_registry
from lake.tables.aggregate import partials_from
from stream_jobs.ingest.bridge.acknowledgements import AcknowledgementQueue
from stream_jobs.presence.tracker import PresenceTracker
from stream_jobs.shared_status.presence_files import ALL_DEVICES, PresenceFiles
from tests.support.fakes.identities import request_for

READINGS = ("temperature", "humidity", "pressure", "power", "battery")
SAMPLE = 10_000
"""Memory is traced for this many devices, because tracing is slow."""
ENROLLMENTS = 100
RULE = '[[alarms]]\nname = "silent"\nsilent = "10m"\nto = "me"\n[to.me]\nfile = "alarms.txt"\n'


def measure_cpu[T](action: Callable[[], T], count: int) -> tuple[T, float]:
    """Return the action's result, and its CPU time in microseconds for each of `count` devices."""
    started_s = time.process_time()
    result = action()
    return result, (time.process_time() - started_s) / count * 1e6


def trace_bytes[T](build: Callable[[Sequence[T]], object], items: Sequence[T]) -> int:
    """Return the memory that the result of `build` keeps for each item."""
    sample = items[:SAMPLE]
    tracemalloc.start()
    _kept = build(sample)
    size = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    return size // len(sample)


def build_dedup(messages: Sequence[bytes]) -> PartitionDedup:
    dedup = PartitionDedup(0, first_table(1).partitions)
    for offset, message in enumerate(messages):
        header = parse_message_header(message)
        dedup.apply(offset, START_S * 1000, header)
    return dedup


def measure_dedup(names: Sequence[str]) -> bool:
    epoch = new_epoch(START_S * 1_000_000, 1, 0)
    messages = [encode_batch(b"", device=name, epoch=epoch, seq=1, rows=1, stream="readings") for name in names]
    dedup = build_dedup(messages)
    state, encode_us = measure_cpu(dedup.to_bytes, len(names))
    restored, restore_us = measure_cpu(lambda: PartitionDedup.from_bytes(state), len(names))
    memory = trace_bytes(lambda some: ((built := build_dedup(some)), len(built.to_bytes())), messages)
    print(row("deduplication state: write a checkpoint or position", encode_us, memory, len(state) // len(names)))
    print(row("restore it", restore_us, "", ""))
    return len(restored.epochs()) == len(names)


def build_presence(names: Sequence[str]) -> tuple[PresenceTracker, AcknowledgementQueue]:
    tracker = PresenceTracker(len(names))
    nonces = AcknowledgementQueue(len(names), 0.5)
    now_us = time.time_ns() // 1000
    for name in names:
        nonces.record_hello(name, random.randbytes(8))
        tracker.record_batch(name, now_us, 10, 1)
        report = make_report(time_us=now_us, backlog_batches=0, backlog_bytes=0, rows_dropped=0, problem="")
        tracker.record_report(name, now_us, report)
    return tracker, nonces


def measure_presence(names: Sequence[str], directory: Path) -> bool:
    run_dir = directory / "run"
    config = directory / "edgewater.toml"
    StatusFile(run_dir, "bridge").write(BridgeStatus(ready=True, state="running"))
    files = PresenceFiles(str(run_dir), "bridge", build_presence(names)[0], 0)
    _, write_us = measure_cpu(lambda: files.write(time.time_ns() // 1000), len(names))
    size = sum(file.stat().st_size for file in (run_dir / ALL_DEVICES).glob("*.json"))
    print(row("presence and nonce: write the list", write_us, trace_bytes(build_presence, names), size // len(names)))
    listed, read_us = measure_cpu(lambda: read_presence_list(observe_stack(directory)), len(names))
    print(row("read it", read_us, "", ""))
    config.write_text(RULE)
    rules = AlarmConfig(config).alarms.values()
    evaluator = NoDataEvaluator(defaultdict(dict), Timeline(ManualClock(0)))
    status: Any = {"at": listed["at"], "processes": [], "bridges": [], "devices": listed}
    _, evaluate_us = measure_cpu(lambda: evaluator.evaluate(status, rules, lambda _name: {}), len(names))
    print(row("evaluate a silence rule", evaluate_us, "", ""))
    restored = PresenceTracker(len(names))
    _, restore_us = measure_cpu(lambda: PresenceFiles(str(run_dir), "bridge", restored, 0), len(names))
    _, list_us = measure_cpu(lambda: collect_all_devices(observe_stack(directory)), len(names))
    print(row("restore the list", restore_us, "", ""), row("describe all devices", list_us, "", ""), sep="\n")
    for case, mapped in (("one service", []), ("two services", ["other"]), ("two that share a device", names[:1])):
        StatusFile(run_dir, "mapping-devices").write(
            DevicesStatus(known=len(mapped), devices=[{"device": name} for name in mapped])
        )
        _, poll_us = measure_cpu(lambda: collect_device_stats(observe_stack(directory)), len(names))
        print(row(f"poll the status: {case}", poll_us, "", ""))
    return len(listed["devices"]) == len(restored) == len(names)


def measure_lake(names: Sequence[str], directory: Path) -> bool:
    count = len(names) * len(READINGS)
    rows = pa.table(
        {
            "ts": pa.repeat(pa.scalar(START_S * 1_000_000, pa.timestamp("us", tz="UTC")), count),
            "name": pa.array(READINGS * len(names)).dictionary_encode(),
            "value": [round(random.gauss(20, 5), 1) for _ in range(count)],
            "device": pa.array([name for name in names for _ in READINGS]).dictionary_encode(),
            "epoch": pa.repeat(pa.scalar(1, pa.int64()), count),
            "seq": pa.repeat(pa.scalar(1, pa.int64()), count),
            "row": pa.array([*range(len(READINGS))] * len(names), pa.int32()),
        }
    )
    with lake.open(directory / "lake", create=True) as here:
        here.commit({"readings": rows, "readings_1m": partials_from(rows)})
        latest, latest_us = measure_cpu(lambda: here.query("FROM latest").arrow(), len(names))
        print(row("`FROM latest`", latest_us, "", ""))
    with contextlib.closing(open_commits(directory / "lake")) as commits:
        changes = {name: {"site": f"site-{number % 100}"} for number, name in enumerate(names)}
        _, write_us = measure_cpu(lambda: update_registry(commits, changes, datetime.now(UTC)), len(names))
        registry, read_us = measure_cpu(lambda: read_registry(commits.snapshot()), len(names))
    print(row("registry: write", write_us, "", ""), row("read it", read_us, "", ""), sep="\n")
    cache = DeviceListCache(directory)
    devices, list_us = measure_cpu(cache.list_devices, len(names))
    _, search_us = measure_cpu(lambda: cache.search("site-7", "", 100), len(names))
    print(row("the console's device list: build", list_us, "", ""), row("search it", search_us, "", ""), sep="\n")
    return latest.num_rows == count and len(registry) == len(devices) == len(names)


def measure_authority(names: Sequence[str], directory: Path) -> None:
    """Enroll devices with a shared token in a CA whose database has a certificate for each name."""
    authority = CertificateAuthority.create(directory, 90 * 86_400, START_S)
    secret = authority.create_token(ANY_DEVICE, (), "https://localhost:8443", 3600, START_S).secret
    requests = [request_for(generate_key()) for _ in range(ENROLLMENTS)]
    authority.enroll(secret, requests[0], START_S, "first")
    with authority.store.transaction():
        for name in names:
            authority.store.execute(
                "INSERT INTO certificates (serial, name, key, authority, learned, from_s, until_s, pem) "
                "SELECT ?1, ?1, key, authority, learned, from_s, until_s, pem FROM certificates WHERE id = 1",
                name,
            )
    _, enroll_us = measure_cpu(
        lambda: [authority.enroll(secret, request, START_S, f"new-{n}") for n, request in enumerate(requests)],
        ENROLLMENTS,
    )
    authority.close()
    size = sum(file.stat().st_size for file in directory.iterdir())
    print(row("the CA: enroll one more, without TLS", enroll_us, "", size // len(names)))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--devices", type=int, default=100_000)
    parser.add_argument("--quick", action="store_true")
    arguments = parser.parse_args()
    random.seed(0)
    names = [f"sensor-{random.getrandbits(48):012x}" for _ in range(1000 if arguments.quick else arguments.devices)]
    print(row(f"for each of {len(names):,} devices", "CPU µs", "bytes of memory", "bytes stored"))
    print(row(*["---"] * 4))
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name:
        is_right = all([measure_dedup(names), measure_presence(names, Path(name)), measure_lake(names, Path(name))])
        measure_authority(names, Path(name, "ca"))
    print("\nevery component has every device" if is_right else "\nWRONG: a component has lost devices")
    return int(not is_right)


if __name__ == "__main__":
    sys.exit(main())
