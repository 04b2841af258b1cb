"""A project under `edgewater up` whose sensors and agent send 1, 2, 3 and so on, until the test checks the lake.

The senders outlive restarts of `up`, and note their numbers outside the product. All connections go to 127.0.0.1.
"""

import contextlib
import signal
import threading
from collections import Counter
from pathlib import Path
from typing import Any

import psutil

import lake
from edgewater.status.status_file import read_status
from tests.support.forked import run
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.services.mqtt_wire import MQTT_311, Message, WireClient
from tests.support.services.released import run_by
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

_SENSORS = 12
"""Their names fall into each of four partitions, and into the slots of each of four processes."""
_INTERVAL_S = 0.2
_TABLES = ("readings", "copied", "counted")
_SETTINGS = '[project]\njobs = ["tally.py"]\n\n[[mappings]]\nname = "numbers"\npreset = "number"\n'
_FUNCTION = """
from pathlib import Path

from edgewater import every

FOLDER = Path({folder!r})

@every(0.1)
def count():
    if (FOLDER / "stop").exists():
        (FOLDER / "stopped").touch()
        return None
    with (FOLDER / "ledger").open("ab") as ledger:
        ledger.write(b".")
        return {{"number": ledger.tell()}}
"""
_JOB = """
import os
from pathlib import Path

from edgewater import Job

job = Job("tally", processes={processes})

@job.step(stream="readings", table="copied")
def copy(rows):
    Path({folder!r}, f"{{os.getpid()}}.copy").touch()
    return rows.select(["device", "value"])

@job.step(stream="readings", table="counted", key="device", state={{"count": 0}})
def count(row, state):
    Path({folder!r}, f"{{os.getpid()}}.count").touch()
    state["count"] += 1
    return {{"value": row["value"], "position": state["count"]}}
"""


class _Sensor:
    """A sensor with QoS 1 that never repeats a number. One without an acknowledgement may be stored or not."""

    def __init__(self, name: str, port: int) -> None:
        self.name = name
        self.sent_count = 0
        self.acknowledged: list[int] = []
        self._port = port
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        self._stopping.clear()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        if self._thread is not None:
            self._thread.join()

    def _run(self) -> None:
        while not self._stopping.wait(_INTERVAL_S):
            with contextlib.suppress(OSError):  # It connects again, as a sensor does.
                self._publish_until_stopped()

    def _publish_until_stopped(self) -> None:
        with contextlib.closing(WireClient(self._port, MQTT_311)) as client:
            client.connect(self.name)
            while not self._stopping.wait(_INTERVAL_S):
                self.sent_count += 1
                client.publish(Message(f"sensors/{self.name}/number", str(self.sent_count).encode(), qos=1))
                self.acknowledged.append(self.sent_count)


class BusySite:
    """The project, with a job that has a stateless and a keyed step. The agent runs `release` if that is given."""

    def __init__(self, folder: Path, release: Path | None = None) -> None:
        self.folder = folder
        self.data = folder / "data"
        self.settings = folder / "edgewater.toml"
        self.settings.write_text(_SETTINGS)
        self.save_job(1)

        self._port = free_port()
        options = ("--config", str(self.settings), "--mqtt-port", str(self._port), "--http-port", "0")
        self.up = RunningStack(self.data, *options)

        (folder / "ledger").touch()
        (folder / "count.py").write_text(_FUNCTION.format(folder=str(folder)))
        command = edgewater(
            "agent", "run", folder / "count.py", "--device", "pump", "--mqtt", f"mqtt://127.0.0.1:{self._port}",
            "--dir", folder / "spool", "--run-dir", folder / "agent", "--http-port", "0",
        )  # fmt: skip
        self._agent = run_by(Product(folder / "agent", "agent-pump", command), release)
        self._sensors = [_Sensor(f"hall-{number}", self._port) for number in range(_SENSORS)]

    def save_job(self, processes: int) -> None:
        (self.folder / "tally.py").write_text(_JOB.format(folder=str(self.folder), processes=processes))

    def start_sending(self) -> None:
        """Start the senders, or let them continue after `check_rows()`."""
        for name in ("stop", "stopped"):
            (self.folder / name).unlink(missing_ok=True)
        if not self._agent.alive:
            self._agent.start()
        for sensor in self._sensors:
            sensor.start()
        self.wait_for_new_rows()

    def wait_for_new_rows(self) -> None:
        """Wait until each sender has a row in `readings` that it has sent after this call."""
        sent = self._count_sent()

        def has_new_rows() -> bool:
            return {device for device, number in self._read_rows("readings") if number > sent[device]} == set(sent)

        until(has_new_rows, what="new rows of every sender", poll_s=0.5)

    def wait_for_processes(self, count: int) -> None:
        """Wait until `count` processes have called each of the job's steps after this call."""
        patterns = ("*.copy", "*.count")
        for path in [path for pattern in patterns for path in self.folder.glob(pattern)]:
            path.unlink()

        def count_callers(pattern: str) -> int:
            return sum(Path("/proc", path.stem).exists() for path in self.folder.glob(pattern))

        until(lambda: all(count_callers(pattern) >= count for pattern in patterns), what=f"calls in {count} processes")

    def read_status(self, name: str) -> dict[str, Any]:
        return read_status(self.data / "run", name) or {}

    def describe_shards(self) -> str:
        """Return the first line of `edgewater shards status`."""
        return run(edgewater("shards", "status", "--dir", self.data), check=True).stdout.partition("\n")[0]

    def kill(self) -> None:
        """Kill `up` and its services. They are suspended first, so that none can react to the end of another."""
        self.up.product.signal(signal.SIGSTOP)
        services = psutil.Process(self.up.product.pid).children(recursive=True)
        for action in (psutil.Process.suspend, psutil.Process.kill):
            for service in services:
                with contextlib.suppress(psutil.NoSuchProcess):
                    action(service)
        self.up.product.kill()

    def check_rows(self) -> None:
        """Stop the senders, and assert that each table has every accepted number once, and none that was not sent."""
        self._stop_sensors()
        (self.folder / "stop").touch()
        until((self.folder / "stopped").exists, what="the agent's last number")
        sent = {(device, number + 1) for device, count in self._count_sent().items() for number in range(count)}
        accepted = {row for row in sent if row[0] == "pump"}
        accepted |= {(sensor.name, number) for sensor in self._sensors for number in sensor.acknowledged}

        for table in _TABLES:
            until(lambda table=table: accepted <= self._read_rows(table).keys(), what=f"rows in {table}", poll_s=0.5)
            rows = self._read_rows(table)
            assert [row for row, count in rows.items() if count > 1 or row not in sent] == [], table

        # The keyed step's state has counted each row once, in whichever process.
        miscounted = "SELECT device FROM counted GROUP BY ALL HAVING max(position) <> count(*)"
        assert self._query(miscounted) == []
        assert self._query("FROM dead_letters") == []
        print(f"figure: {len(accepted)} accepted rows, each once in {', '.join(_TABLES)}")

    def close(self) -> None:
        self._agent.kill()
        if self.up.product.alive:
            self.kill()
        self._stop_sensors()
        print(self.up.all_output)

    def _stop_sensors(self) -> None:
        for sensor in self._sensors:
            sensor.stop()

    def _count_sent(self) -> dict[str, int]:
        counts = {sensor.name: sensor.sent_count for sensor in self._sensors}
        return counts | {"pump": (self.folder / "ledger").stat().st_size}

    def _read_rows(self, table: str) -> Counter[tuple[Any, ...]]:
        with lake.open(self.data / "lake") as opened:
            if table not in opened.snapshot().tables:
                return Counter()
        return Counter(self._query(f"SELECT device, value::INT FROM {table}"))

    def _query(self, sql: str) -> list[tuple[Any, ...]]:
        with lake.open(self.data / "lake") as opened:
            return [tuple(row.values()) for row in opened.query(sql).dicts()]
