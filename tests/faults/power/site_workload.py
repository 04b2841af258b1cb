"""A whole site on a loop disk: `up --unattended` with sensors, a function, a job, and an alarm that goes to a file.

The sensors, the ledgers and the output of `up` are outside the disk, so a power cut does not touch them.
"""

import contextlib
import itertools
import threading
from collections.abc import Iterator
from pathlib import Path

import psutil

from tests.faults.power.site_ledger import BLOCK_SIZE, Ledger, MayLose, is_hot
from tests.support.faults.loop_disk import LoopDisk
from tests.support.ports import free_port
from tests.support.services.mqtt_wire import Message, WireClient
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S, until

AGENT = "pi"
OVEN = "oven"
_MESSAGES_MAX = 50_000
_MESSAGE_INTERVAL_S = 0.08

_SETTINGS = """\
[project]
files = ["counter.py", "tally.py"]

[mqtt]
{mqtt}

[log]
segment_bytes = "16KiB"
maintenance_interval_ms = 500

[bridge]
checkpoint_interval_s = 1

[[mappings]]
name = "sensors"
preset = "number"

[[alarms]]
name = "too hot"
device = "oven"
reading = "number"
above = 0
to = "log"

[to.log]
file = "alarms.jsonl"
"""
_FUNCTION = """\
import os
from edgewater import every

@every(0.1)
def counter():
    with open({ledger!r}, "a+") as ledger:
        ledger.write(f"{{os.getpid()}}\\n")
        ledger.seek(0)
        return {{"number": len(ledger.readlines())}}
"""
_JOB = f"""\
from edgewater import Job

job = Job("tally")
BLOCKS = '''
    SELECT device, time_bucket(INTERVAL '10 s', ts) AS start, abs(value)::BIGINT // {BLOCK_SIZE} AS block, count(*) AS n
    FROM readings GROUP BY ALL
'''
job.sql("blocks", BLOCKS, stored=True)

@job.step(stream="readings", table="copies")
def copy(rows):
    return rows.select(["ts", "device", "value"])
"""
_FREQUENT_COMMITS = {
    "EDGEWATER_WORKER__COMMIT_DELAY_MAX_S": "0",
    "EDGEWATER_WORKER__COMMIT_INTERVAL_S": "0.15",
    "EDGEWATER_WORKER__MAINTENANCE_SHARE": "1",
}


class Sensor(threading.Thread):
    """Publishes whenever the broker listens. It never resends, so any doubled row is Edgewater's doing."""

    def __init__(self, name: str, port: int, qos: int, version: int, may_lose: MayLose) -> None:
        super().__init__(name=name)
        self.ledger = Ledger(may_lose)
        self._port = port
        self._qos = qos
        self._version = version
        self._stopping = threading.Event()

    def run(self) -> None:
        while self._wait_for_turn():
            with (
                contextlib.suppress(ConnectionError),
                contextlib.closing(WireClient(self._port, self._version)) as client,
            ):
                client.connect(self.name)
                self.ledger.runs.append([])
                while self._wait_for_turn():
                    self._publish(client)

    def stop(self) -> None:
        self._stopping.set()
        if self.is_alive():
            self.join()

    def _wait_for_turn(self) -> bool:
        return not self._stopping.wait(_MESSAGE_INTERVAL_S) and self.ledger.last_sent < _MESSAGES_MAX

    def _publish(self, client: WireClient) -> None:
        self.ledger.last_sent += 1
        number = self.ledger.last_sent
        value = number if is_hot(number) else -number

        reason = client.publish(Message(f"sensors/{self.name}/number", b"%d" % value, self._qos))
        assert reason < 0x80, f"the broker refused message {number} of {self.name} with the reason {reason:#x}"
        self.ledger.runs[-1].append(number)


class Site:
    """The project on `disk`, its server and its sensors. `folder` takes the files that are outside the disk."""

    def __init__(self, folder: Path, disk: LoopDisk, *, sync_before_ack: bool) -> None:
        self.disk = disk
        self.first_alarm = 0
        """The number that raised the first alarm. A new rule ignores periods that were over before its start."""
        self._armed_point = folder / "crash-point"
        self._calls = folder / "calls"
        self._calls.touch()
        self._function_ledger = Ledger(MayLose.END_OF_RUN)

        settings = disk.path / "edgewater.toml"
        settings.write_text(_SETTINGS.format(mqtt="" if sync_before_ack else "sync_before_ack = false"))
        (disk.path / "counter.py").write_text(_FUNCTION.format(ledger=str(self._calls)))
        (disk.path / "tally.py").write_text(_JOB)
        disk.sync()

        port = free_port()
        options = ("--config", str(settings), "--mqtt-port", str(port), "--http-port", "0", "--device", AGENT)
        self.up = RunningStack(disk.path / "data", "--unattended", *options)
        self.up.product.run_dir = disk.path
        self.up.product.stderr_path = folder / "up.log"

        may_lose = MayLose.NOTHING if sync_before_ack else MayLose.END_OF_RUN
        self.sensors = [
            Sensor(OVEN, port, qos=1, version=4, may_lose=may_lose),
            Sensor("gate", port, qos=1, version=5, may_lose=may_lose),
            Sensor("scale", port, qos=2, version=4, may_lose=may_lose),
            Sensor("beacon", port, qos=0, version=5, may_lose=MayLose.ANYTHING),
        ]

    def read_ledgers(self) -> dict[str, Ledger]:
        """Return the ledger of each device. Line N of the function's file names the process that returned N."""
        pids = self._calls.read_text().split("\n")[:-1]
        runs = itertools.groupby(range(1, len(pids) + 1), key=lambda number: pids[number - 1])
        self._function_ledger.runs = [list(numbers) for _, numbers in runs]
        self._function_ledger.last_sent = len(pids)
        return {AGENT: self._function_ledger} | {sensor.name: sensor.ledger for sensor in self.sensors}

    def boot(self, *, commits_often: bool = False) -> None:
        """Start the server, and wait until it is ready or has frozen. Frequent commits give maintenance work."""
        process = self.up.product
        process.environment = {"EDGEWATER_CRASH_POINT": f"@{self._armed_point}", "EDGEWATER_CRASH_FREEZE": "1"}
        if commits_often:
            process.environment |= _FREQUENT_COMMITS

        start = len(self.up.all_output)
        process.start()
        until(lambda: self.is_frozen() or "Ctrl-C ends" in self.up.all_output[start:], 2 * DEADLINE_S, "the start")

    def arm(self, point: str) -> None:
        """Make a process freeze when it reaches this crash point."""
        self._armed_point.write_text(point)

    def is_frozen(self) -> bool:
        """Return True if a process stands at the armed crash point."""
        assert self.up.product.alive, f"`up` has exited with {self.up.product.returncode}"
        return self._armed_point.exists() and psutil.STATUS_STOPPED in map(_read_state, self._list_processes())

    def wait_for_messages(self, count: int) -> None:
        ledger = self.sensors[0].ledger
        target = ledger.last_sent + count
        until(lambda: ledger.last_sent >= target, what=f"{count} more messages")

    def cut_power(self) -> None:
        self.halt()
        self.disk.cut_power()
        self._armed_point.unlink(missing_ok=True)

    def halt(self) -> None:
        """Kill the server's processes, and delete its status files from shared memory, as a reboot does."""
        # All are stopped first, so that none can react to the end of another.
        processes: set[psutil.Process] = set()
        while running := [process for process in self._list_processes() if process not in processes]:
            for process in running:
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.suspend()
            processes.update(running)

        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        until(lambda: all(map(_has_exited, processes)) and not self.up.product.alive, what="the server's end")

        for link in (self.up.directory / "run").rglob("*.json"):
            if link.is_symlink():
                link.resolve().unlink(missing_ok=True)

    def _list_processes(self) -> list[psutil.Process]:
        if not self.up.product.alive:
            return []
        supervisor = psutil.Process(self.up.product.pid)
        return [supervisor, *supervisor.children(recursive=True)]


def _read_state(process: psutil.Process) -> str:
    try:
        return process.status()
    except psutil.NoSuchProcess:
        return psutil.STATUS_DEAD


def _has_exited(process: psutil.Process) -> bool:
    """A zombie keeps its files and ports until its last thread has ended."""
    try:
        return process.status() == psutil.STATUS_ZOMBIE and process.num_threads() <= 1
    except psutil.NoSuchProcess:
        return True


@contextlib.contextmanager
def run_site(folder: Path, *, sync_before_ack: bool) -> Iterator[Site]:
    """Yield a site whose sensors are trying to connect. Its processes and its disk are released in any case."""
    with LoopDisk(folder) as disk, contextlib.ExitStack() as cleanup:
        site = Site(folder, disk, sync_before_ack=sync_before_ack)
        cleanup.callback(lambda: print(site.up.all_output))
        for sensor in site.sensors:
            sensor.start()
            cleanup.callback(sensor.stop)
        cleanup.callback(site.halt)
        yield site
