"""Test that `edgewater agent replay` delivers each row once, even if it is killed and run again."""

import os
import random
import signal
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from edge_agent.spool.inspection import find_spool_folders
from edge_agent.spool.spool import read_ledger
from edgewater.limits import EPOCH_FORGET_AFTER_S
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.names import epoch_created_s
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import decode_header
from stream_jobs.kafka.client import LogClient
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.fakes.replay_harness import Reading, columns_of, readings_of
from tests.support.fakes.worker_fakes import readings_message
from tests.support.ports import free_port
from tests.support.processes import ROOT, Product, edgewater
from tests.support.services.servers import Services
from tests.support.wait import DEADLINE_S, until

DEVICE = "pump-7"
START = datetime(2024, 3, 1, tzinfo=UTC)
ROWS = 20_000
GROWTH = 10_000
BAD = {500: "half a row", 7_000: "2024-03-01T01:00:00,valve-1,abc,1", 7_001: "yesterday,valve-1,1,1"}
CRASH_POINTS = [
    "replay.batch.before:2", "replay.batch.accepted:1", "replay.batch.accepted:3", "agent.spool.before_commit:2",
    "agent.spool.after_commit:2", "agent.send.after:2", "agent.trim.after:1", "replay.finished:1",
]  # fmt: skip


def write_csv(file: Path, rows: range = range(ROWS)) -> list[Reading]:
    """Append rows for five devices to a CSV file and return the expected readings.

    The rows listed in BAD are invalid. Every two consecutive rows share a timestamp.
    """
    expected: list[Reading] = []
    new = not file.exists()
    with file.open("a") as out:
        if new:
            out.write("time,device,level,flow\n")
        for number in rows:
            if number in BAD:
                out.write(BAD[number] + "\n")
                continue
            at = START + timedelta(seconds=number // 2)
            device, level, flow = f"valve-{number % 5}", number / 8, number % 97
            out.write(f"{at:%Y-%m-%dT%H:%M:%S},{device},{level},{flow if number % 3 else ''}\n")
            ts_us = int(at.timestamp()) * 1_000_000
            expected.append((device, ts_us, "level", level))
            if number % 3:
                expected.append((device, ts_us, "flow", float(flow)))
    return expected


def of_one(readings: list[Reading]) -> list[Reading]:
    """Return the readings with their device replaced by DEVICE."""
    return [(DEVICE, *rest) for _, *rest in readings]  # type: ignore[misc]  # a reading has four parts


class Command(Product):
    """`edgewater agent replay` with its spools in a folder."""

    def __init__(self, tmp_path: Path, url: str, file: Path, *options: str) -> None:
        self.state = tmp_path / "state"
        command = edgewater(
            "agent", "replay", file, "--device", DEVICE, "--time", "time", "--mqtt", url, "--dir", self.state, *options
        )
        super().__init__(
            tmp_path / "run", "replay", command,
            environment={"EDGEWATER_AGENT__LEDGER": "true", "EDGEWATER_AGENT__STALL_S": "0.5"},
        )  # fmt: skip

    def ends(self, status: int = 0, timeout_s: float = DEADLINE_S) -> None:
        """Run the command and assert its exit status."""
        self.start()
        assert self.wait(timeout_s) == status, self.tail()

    def crashes(self, point: str) -> None:
        """Run the command until it kills itself at the crash point."""
        self.environment["EDGEWATER_CRASH_POINT"] = point
        self.ends(-signal.SIGKILL)
        del self.environment["EDGEWATER_CRASH_POINT"]

    def killed_when(self, condition: Any) -> bool:
        """Start the command and kill it once `condition()` is true. Return whether it was still running."""
        self.start()
        until(lambda: not self.alive or condition(), what="the moment to kill")
        killed = self.alive
        self.kill()
        return killed

    def ledger(self) -> list[bytes]:
        """Return the messages that the spools accepted over all runs."""
        return sorted(message for folder in find_spool_folders(self.state) for message in read_ledger(folder))


def in_order(messages: list[bytes]) -> list[Reading]:
    """Return the readings in `messages`, sorted by device and then in the order of acceptance."""
    batches = []
    for message in messages:
        header, _ = decode_header(message)
        batches.append((header.device, header.epoch, header.seq_first, message))
    return [reading for *_, message in sorted(batches) for reading in readings_of(message)]


def letters(messages: list[bytes]) -> int:
    """Return the number of dead letters in `messages`."""
    return sum(header.rows for header, _ in map(columns_of, messages) if header.stream == "dead_letters")


@pytest.fixture
def responder(embedded_mqtt: Any) -> Iterator[Acknowledger]:
    """Yield a minimal fake bridge connected to the embedded broker."""
    with Acknowledger(embedded_mqtt.port) as found:
        yield found


def test_replay_sends_each_row_once_and_repeats_a_file_only_with_again(
    tmp_path: Path, embedded_mqtt: Any, responder: Acknowledger
) -> None:
    file = tmp_path / "data.csv"
    expected = of_one(write_csv(file))
    command = Command(tmp_path, embedded_mqtt.url, file)
    command.ends()
    assert in_order(responder.accepted) == expected
    assert letters(responder.accepted) == len(BAD)
    text = command.tail()
    assert "readings: level, flow; left out (not numeric, or not selected): device" in text
    assert "data.csv:502: 1 cell; the header has 4" in text
    assert "data.csv:7002: level: 'abc' is not a number" in text
    assert f"{ROWS - len(BAD):,} rows, {len(expected):,} readings, 3 dead letters, durable in the log" in text
    file.rename(tmp_path / "other.csv")
    command = Command(tmp_path, embedded_mqtt.url, tmp_path / "other.csv")
    command.ends()
    assert "was sent before" in command.tail()
    assert len(in_order(responder.accepted)) == len(expected)
    more = of_one(write_csv(tmp_path / "other.csv", range(ROWS, ROWS + 100)))
    command.ends()
    assert in_order(responder.accepted) == expected + more
    Command(tmp_path, embedded_mqtt.url, tmp_path / "other.csv", "--again").ends()
    assert in_order(responder.accepted) == (expected + more) * 2
    assert sorted(responder.accepted) == command.ledger()

    # Months later, the device's own agent delivers a session that is older than the replays.
    device, first_epoch = responder.closed[0]
    backlog, _ = decode_header(readings_message(device, 1, epoch_id=first_epoch - (1 << 32)))
    later_ms = (epoch_created_s(first_epoch) + 2 * EPOCH_FORGET_AFTER_S) * 1000
    assert responder.dedup.apply(responder.dedup.next_offset, later_ms, backlog).outcome is Outcome.ACCEPTED
    assert not responder.dedup.epochs().keys() & responder.closed


@pytest.mark.extended
def test_replay_killed_at_each_crash_point_sends_each_row_once(
    tmp_path: Path, embedded_mqtt: Any, responder: Acknowledger
) -> None:
    file = tmp_path / "data.csv"
    expected = write_csv(file)
    command = Command(tmp_path, embedded_mqtt.url, file, "--device-column", "device")
    for point in CRASH_POINTS:
        command.crashes(point)
        expected += write_csv(file, range(10 * ROWS, 10 * ROWS + GROWTH))
    command.ends()
    assert letters(responder.accepted) == len(BAD)
    assert Counter(in_order(responder.accepted)) == Counter(expected)
    assert in_order(responder.accepted) == sorted(expected, key=lambda reading: reading[0])
    again = Command(tmp_path, embedded_mqtt.url, file, "--device-column", "device", "--again")
    for point in ("replay.again", "replay.batch.accepted:3", "replay.finished"):
        again.crashes(point)
    again.ends()
    assert Counter(in_order(responder.accepted)) == Counter(expected * 2)
    assert sorted(responder.accepted) == command.ledger()


@pytest.mark.extended
def test_replay_killed_at_random_times_sends_each_row_once_in_order(
    tmp_path: Path, embedded_mqtt: Any, responder: Acknowledger, seed: int
) -> None:
    file = tmp_path / "data.csv"
    expected = of_one(write_csv(file, range(60_000)))
    generator = random.Random(seed)
    command = Command(tmp_path, embedded_mqtt.url, file)
    for _ in range(6):
        # Without a limit, all remaining rows could arrive between two polls.
        responder.rows_max = responder.rows + generator.randrange(1, 8000)
        assert command.killed_when(lambda: responder.rows >= responder.rows_max)
    responder.rows_max = 2 * len(expected)
    command.ends()
    assert in_order(responder.accepted) == expected
    assert sorted(responder.accepted) == command.ledger()


@contextmanager
def bridge_of(services: Services) -> Iterator[Product]:
    """Run a bridge between the broker and the log."""
    run_dir = services.directory / "run"
    command = edgewater(
        "bridge", "run", "--mqtt", services.mqtt_url, "--bootstrap-servers", services.bootstrap_servers,
        "--run-dir", run_dir, "--name", "bridge", "--partitions", "2",
    )  # fmt: skip
    with Product(run_dir, "bridge", command) as bridge:
        until(lambda: (bridge.status() or {}).get("ready"), what="the bridge")
        yield bridge


def accepted_in_log(services: Services) -> list[bytes]:
    """Return the log's batches after deduplication."""
    accepted = []
    with closing(LogClient(services.bootstrap_servers, client_id="checker")) as client:
        tables = client.tables()
        assert tables is not None
        for partition in range(2):
            dedup = PartitionDedup(partition, tables[0].partitions)
            for record in client.read(LOG_BATCHES, partition, *client.offsets(LOG_BATCHES, partition)):
                header, _ = decode_header(record.value)
                if dedup.apply(record.offset, record.append_time_ms, header).outcome is Outcome.ACCEPTED:
                    accepted.append(bytes(record.value))
    return [message for message in accepted if decode_header(message)[0].rows]


@pytest.mark.extended
def test_log_has_each_row_once_after_replay_and_broker_are_killed(tmp_path: Path, services: Services) -> None:
    file = tmp_path / "data.csv"
    expected = write_csv(file)
    command = Command(tmp_path, services.mqtt_url, file, "--device-column", "device")
    with bridge_of(services):
        for point in ("replay.batch.accepted:2", "agent.send.after:3", "agent.trim.before:2"):
            command.crashes(point)
        services.mqtt.kill()
        services.mqtt.start()
        command.ends(timeout_s=2 * DEADLINE_S)
    found = accepted_in_log(services)
    assert in_order(found) == sorted(expected, key=lambda reading: reading[0])
    assert letters(found) == len(BAD)
    assert sorted(found) == command.ledger()


@pytest.mark.extended
def test_throttled_replay_exits_130_on_ctrl_c_and_resumes_at_another_speed(
    tmp_path: Path, embedded_mqtt: Any, responder: Acknowledger
) -> None:
    file = tmp_path / "data.csv"
    expected = of_one(write_csv(file, range(400)))
    # At this speed the next row is due long after the deadline.
    command = Command(tmp_path, embedded_mqtt.url, file, "--speed", "0.0001")
    command.start()
    until(lambda: responder.rows, what="the first rows")
    command.signal(signal.SIGINT)
    assert command.wait() == 130
    assert responder.rows < len(expected)
    assert "run the same command to resume" in command.tail()
    Command(tmp_path, embedded_mqtt.url, file, "--speed", "1000").ends()
    assert in_order(responder.accepted) == expected


@pytest.mark.extended
@pytest.mark.parametrize("which", ["nobody", "no bridge"])
def test_replay_without_broker_or_bridge_times_out_with_the_reason_and_can_resume(
    tmp_path: Path, embedded_mqtt: Any, which: str
) -> None:
    file = tmp_path / "data.csv"
    expected = of_one(write_csv(file))
    url = embedded_mqtt.url if which == "no bridge" else f"mqtt://127.0.0.1:{free_port()}"
    command = Command(tmp_path, url, file, "--timeout-s", "5")
    command.ends(1)
    (message,) = [line for line in command.tail().splitlines() if line.startswith("edgewater:")]
    assert url in message
    assert "no progress for 5 s" in message
    assert ("no bridge answers there" if which == "no bridge" else "refused") in message
    assert "run the same command to resume" in message
    with Acknowledger(embedded_mqtt.port) as responder:
        Command(tmp_path, embedded_mqtt.url, file).ends()
        assert in_order(responder.accepted) == expected


@pytest.mark.extended
def test_second_concurrent_replay_for_a_device_exits_1(tmp_path: Path, embedded_mqtt: Any) -> None:
    file = tmp_path / "data.csv"
    write_csv(file, range(100))
    first = Command(tmp_path, embedded_mqtt.url, file)
    first.start()
    until((first.state / DEVICE / "spool.sqlite").exists, what="its spool")
    second = Command(tmp_path, embedded_mqtt.url, file)
    second.name, second.stderr_path = "second", tmp_path / "run" / "second.stderr"
    second.ends(1)
    assert "in use by another process" in second.tail()
    first.kill()


@pytest.mark.extended
def test_replay_of_more_than_64_devices_succeeds_only_without_speed(
    tmp_path: Path, embedded_mqtt: Any, responder: Acknowledger
) -> None:
    file = tmp_path / "data.csv"
    with file.open("w") as out:
        out.write("time,device,level\n")
        out.writelines(f"{1_700_000_000 + number},d{number % 70},{number}\n" for number in range(700))
    options = ("--device-column", "device")
    Command(tmp_path, embedded_mqtt.url, file, *options, "--speed", "1000000").ends(1)
    command = Command(tmp_path, embedded_mqtt.url, file, *options)
    command.ends()
    assert "70 devices" in command.tail()
    assert "more than 64 devices" in command.tail()
    found = in_order(responder.accepted)
    assert Counter(found) == Counter(
        (f"d{number % 70}", (1_700_000_000 + number) * 1_000_000, "level", float(number)) for number in range(700)
    )


@pytest.mark.extended
def test_replay_of_parquet_without_pyarrow_names_the_extra_to_install(tmp_path: Path) -> None:
    (tmp_path / "data.parquet").write_bytes(b"PAR1....PAR1")
    (tmp_path / "pyarrow").mkdir()
    (tmp_path / "pyarrow" / "__init__.py").write_text("raise ModuleNotFoundError('no', name='pyarrow')\n")
    done = subprocess.run(
        edgewater("agent", "replay", tmp_path / "data.parquet", "--device", "x", "--time", "t", "--dir", tmp_path),
        capture_output=True, text=True, check=False, timeout=DEADLINE_S,
        env={**os.environ, "PYTHONPATH": os.pathsep.join([str(tmp_path), str(ROOT)])},
    )  # fmt: skip
    assert done.returncode == 1
    assert "pip install '.[import]'" in done.stderr
    assert "Traceback" not in done.stderr
