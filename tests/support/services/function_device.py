"""Run real function processes under a supervisor whose clock and spool the test controls."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from edge_agent.functions.ipc_messages import FunctionBatch
from edge_agent.functions.starting.fork_server_client import ForkServerClient
from edge_agent.functions.supervision.supervisor import BatchToken, FunctionSource, FunctionSupervisor
from edge_agent.functions.wsgi.http_ports import HttpSettings
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.system.clock import ManualClock
from tests.support.wait import until

HEADER = """\
import itertools, os, pathlib, time
from edgewater import continuous, every, on_stream, on_topic
numbers = itertools.count()
def block(gate):
    path = pathlib.Path(__file__).with_name(gate)
    path.with_suffix(".reached").touch()
    while not path.exists(): time.sleep(0.005)
"""


def listener(name: str = "echo", topic: str = "in") -> str:
    return (
        f"@on_topic({topic!r})\ndef {name}(message):\n"
        "    if message.payload == b'0': block('call')\n"
        "    return {'n': int(message.payload)}\n"
    )


class Device:
    """A supervisor with a fake spool. Its clock stands still, so a deadline passes only when a test says so."""

    def __init__(self, folder: Path, warm: ForkServerClient) -> None:
        self.folder = folder
        self.clock = ManualClock()
        self.values: list[float] = []
        self.versions: list[bytes] = []
        self.unanswered: list[BatchToken] = []
        self.spool_is_full = False
        self.filters: list[tuple[str, ...]] = []
        self._warm = warm

    def start(self, *texts: str, flush_interval_s: float = 3600.0) -> None:
        self.create(*texts, flush_interval_s=flush_interval_s)
        self.wait_until_running()

    def create(self, *texts: str, flush_interval_s: float = 0.01, port: int = 0, **options: Any) -> None:
        sources = [self.save(text, file) for file, text in enumerate(texts)]
        self.supervisor = FunctionSupervisor(
            sources,
            self._submit,
            self.clock,
            batch_rows=1000,
            flush_interval_s=flush_interval_s,
            want=self.filters.append,
            http=HttpSettings(port=port),
            start=self._warm.start,
            **options,
        )

    def save(self, text: str, file: int = 0) -> FunctionSource:
        path = self.folder / f"file_{file}.py"
        path.write_text(HEADER + text)
        return FunctionSource(str(path))

    def reload(self, text: str, file: int = 0) -> None:
        self.supervisor.reload_source(self.save(text, file))
        self.poll()

    def _submit(self, token: BatchToken, _name: str, version: bytes, batch: FunctionBatch) -> None:
        self.values += [row["value"] for row in decode_rows(batch.body, batch.rows)]
        self.versions.append(version)
        self.unanswered.append(token)

    def poll(self) -> None:
        while self.unanswered and not self.spool_is_full:
            self.supervisor.acknowledge_batch(self.unanswered.pop(0), "")
        self.supervisor.poll(0.005)

    def wait(self, condition: Callable[[], object]) -> None:
        def check() -> object:
            for _ in range(5):
                self.poll()
            return condition()

        until(check, poll_s=0.001)

    def wait_until_running(self) -> None:
        self.wait(lambda: all(function.state == "running" for function in self.supervisor.functions))

    def wait_for(self, name: str) -> None:
        self.wait(lambda: self.state(name).get("state") == "running")

    def wait_at(self, gate: str) -> None:
        self.wait((self.folder / f"{gate}.reached").exists)

    def open(self, gate: str) -> None:
        (self.folder / gate).touch()

    def publish(self, *numbers: int, topic: str = "in") -> None:
        for number in numbers:
            self.supervisor.on_message(topic, str(number).encode())

    def state(self, name: str) -> dict[str, Any]:
        return next((state for state in self.supervisor.describe_functions() if state["name"] == name), {})
