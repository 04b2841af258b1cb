"""Run each service on two machines of a `ClusterNetwork`, with devices and children that number their rows."""

import contextlib
import json
import os
import time
from collections.abc import Callable, Iterator
from typing import Any

from tests.support.processes import Product, edgewater
from tests.support.services.cluster_network import LAKE, ClusterNetwork
from tests.support.wait import DEADLINE_S, until

DEVICES = ("pump-2", "pump-1")
"""One for each of the two partitions."""

_FUNCTION = """\
import os
from pathlib import Path
from edgewater import child, every

count = 0

@every(0.5)
def meter():
    global count
    total = Path(os.environ["TOTAL_FILE"])
    if not total.exists():
        count += 1
        yield "n", count
        yield child("meter", {"n": count})
    elif not total.read_text():
        total.write_text(str(count))
"""
_JOB = """\
from edgewater import Job

job = Job("counting")

@job.step(stream="readings", table="counted", key=("device", "name"), state={"rows": 0})
def count(row, state):
    state["rows"] += 1
    return {"value": state["rows"]}
"""
_RULES = """\
[[alarms]]
name = "offline"
silent = "8s"
to = "log"

[[alarms]]
name = "problems"
problems = true
for = "1s"
to = "log"

[to.log]
file = "{}"
"""


class RedundantPlant:
    """Starts bridges, workers and devices. The bridge of machine `b` is a standby."""

    def __init__(self, network: ClusterNetwork, exits: contextlib.ExitStack) -> None:
        self.network = network
        self.machines = {name: network.add_machine(name) for name in "ab"}
        self.services: dict[str, Product] = {}
        self._directory = network.directory
        self._messages = self._directory / "alarms.jsonl"
        self._messages.touch()

        for name, weight in (("a", "1"), ("b", "0")):
            self._start(
                name, "bridge", "bridge", "run", "--mqtt", network.mqtt.url, "--weight", weight, "--partitions", "2"
            )
            self._start(name, "worker", "worker", "run")

        function = self._directory / "meter.py"
        function.write_text(_FUNCTION)
        for device in DEVICES:
            arguments = "agent", "run", function, "--device", device, "--mqtt", network.mqtt.url
            variables = {"TOTAL_FILE": str(self._directory / f"{device}.total")}
            command = [*network.hub.inside, *edgewater(*arguments)]
            agent = self.services[device] = Product(self._directory / device, device, command, environment=variables)
            exits.callback(agent.start().kill)
        until(self.is_shared, 2 * DEADLINE_S, "each machine to have its share")
        self.wait_for_rows()

    def _start(self, machine: str, kind: str, *arguments: Any) -> None:
        name = f"{kind}-{machine}"
        self.services[name] = self.network.start(self.machines[machine], name, *arguments)

    def start_alarms(self, machine: str, state: str) -> None:
        home = self._directory / machine
        (home / "rules.toml").write_text(_RULES.format(self._messages))
        self._start(machine, "alarms", "alarms", "run", "--config", home / "rules.toml", "--dir", home)
        until(lambda: self.get(f"alarms-{machine}", "state") == state, what=f"the state {state}")

    def start_job(self) -> None:
        job = self._directory / "counting.py"
        job.write_text(_JOB)
        for machine in self.machines:
            self._start(machine, "job", "worker", "run", "--job", job)
        until(lambda: self.get("job-a", "slots") and self.get("job-b", "slots"), 2 * DEADLINE_S, "both engines' slots")

    def get(self, service: str, field: str) -> Any:
        """Return a field of a service's status, or None. No service may exit."""
        process = self.services[service]
        assert process.alive, process.tail()
        return (process.status() or {}).get(field)

    def get_offsets(self, worker: str) -> dict[str, int]:
        return {number: entry["offset"] for number, entry in (self.get(worker, "partitions") or {}).items()}

    def is_shared(self) -> bool:
        """Return True if the bridges and the workers have the shares of a healthy cluster."""
        has_standby = self.get("bridge-a", "shards") and self.get("bridge-b", "shards") == 0
        workers = "worker-a", "worker-b"
        return bool(has_standby) and all(len(self.get_offsets(worker)) == 1 for worker in workers)

    def wait_for_rows(self, workers: tuple[str, ...] = ("worker-a", "worker-b")) -> None:
        """Wait until each of the workers has written more rows."""
        before = {worker: self.get(worker, "rows_landed") for worker in workers}
        until(lambda: all(self.get(worker, "rows_landed") > before[worker] for worker in workers), what="new rows")

    def wait_for_each(self, **conditions: Callable[[], object]) -> None:
        """Wait until each condition has held, and print how long that took, which `pytest -s` shows."""
        started_s = time.monotonic()

        def check() -> bool:
            for name in [name for name, condition in conditions.items() if condition()]:
                print(f"{name}: {time.monotonic() - started_s:.1f} s")
                del conditions[name]
            return not conditions

        until(check, 2 * DEADLINE_S, ", ".join(conditions))

    def wait_for_problems(self, *texts: str) -> None:
        """Wait until `edgewater status` on another machine prints all texts."""

        def has_texts() -> bool:
            output = " ".join(self.network.run("status").stdout.split())
            return all(text in output for text in texts)

        until(has_texts, what=f"{texts} in the status")

    def list_messages(self, rule: str) -> list[dict[str, Any]]:
        messages = map(json.loads, self._messages.read_text().splitlines())
        return [message for message in messages if message["alarm"] == rule]

    @contextlib.contextmanager
    def hang_alarms(self, machine: str) -> Iterator[None]:
        """Block the alarm loop in reading its rules, as a dead network file system would."""
        rules = self._directory / machine / "rules.toml"
        saved, pipe, link = (rules.with_suffix(suffix) for suffix in (".saved", ".pipe", ".link"))
        saved.write_text(rules.read_text())
        os.mkfifo(pipe)
        link.hardlink_to(pipe)
        link.replace(rules)
        yield
        saved.replace(rules)
        pipe.write_text(rules.read_text())

    def check_each_row_once(self, *tables: str) -> None:
        """End the readings, and wait until each table has exactly the numbers that the devices have counted."""
        files = {device: self._directory / f"{device}.total" for device in DEVICES}
        for file in files.values():
            file.touch()
        totals = {device: int(until(file.read_text)) for device, file in files.items()}
        totals |= {f"{device}~meter": total for device, total in totals.items()}
        expected = [(device, number + 1) for device in sorted(totals) for number in range(totals[device])]

        def read_rows(table: str) -> list[tuple[str, float]]:
            sql = f"SELECT device, value FROM {table} WHERE name = 'n' ORDER BY ALL"
            result = self.network.run("query", "--dir", LAKE, "--format", "json", sql)
            assert result.returncode == 0, result.stderr
            return [(row["device"], row["value"]) for row in map(json.loads, result.stdout.splitlines())]

        until(lambda: all(read_rows(table) == expected for table in tables), what=f"exactly the rows {totals}")
