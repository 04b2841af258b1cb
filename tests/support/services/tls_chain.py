"""Run a bridge and a worker with TLS identities, and check that a device's readings reach the lake."""

import ssl
from collections.abc import Callable
from pathlib import Path

from tests.support.data.certificates import Authority
from tests.support.data.lake_rows import landed_rows
from tests.support.fakes.bridge_device import ScriptedDevice
from tests.support.fakes.worker_fakes import readings_message
from tests.support.processes import Product, edgewater
from tests.support.wait import DEADLINE_S, until

ROWS = 3
KEYED_JOB = """
from edgewater import Job

job = Job("counter")

@job.step(stream="readings", table="counts", key="device", state={"n": 0})
def count(row, state):
    state["n"] += 1
    return state
"""


class _Device(ScriptedDevice):
    """A scripted device whose batches a worker can decode."""

    def message(self, seq: int) -> bytes:
        return readings_message(self.name, seq, rows=ROWS, epoch_id=self.epoch)


def identities(ca: Authority, directory: Path) -> dict[str, str]:
    """Create identities for the services, an operator and a device, and return their folders by role."""
    roles = {role: f"service:{role}" for role in ("bridge", "log", "mqtt", "operator", "worker")} | {"pump": "pump"}
    return {role: str(ca.identity(directory / role, name)) for role, name in roles.items()}


def send_through_pipeline(
    directory: Path,
    mqtt_url: str,
    bootstrap_servers: str,
    own: dict[str, str],
    tls: ssl.SSLContext | None = None,
    *,
    batches: int = 50,
    before_sending: Callable[[Product, Product], None] = lambda *_: None,
) -> int:
    """Send `batches` from a device that connects with `tls`, and return the number of rows in the lake.

    All batches must be acknowledged. `before_sending` is called with the running bridge and worker.
    """
    run_dir, lake_dir = directory / "run", directory / "lake"
    common = ["--bootstrap-servers", bootstrap_servers, "--run-dir", run_dir]
    bridge = edgewater("bridge", "run", "--mqtt", mqtt_url, *common, "--identity", own["bridge"], "--partitions", "2")
    worker = edgewater("worker", "run", *common, "--lake", lake_dir, "--identity", own["worker"])
    worker += ["--commit-interval-s", "0.1", "--session-timeout-s", "6"]

    def rows() -> int:
        if not (lake_dir / "lake.json").exists():
            return 0
        return landed_rows(lake_dir)

    with (
        Product(run_dir, "bridge", bridge) as first,
        Product(run_dir, "worker", worker) as second,
        _Device(mqtt_url, "pump", tls=tls) as device,
    ):
        before_sending(first, second)
        device.accept(batches)
        try:
            until(lambda: device.drained, 2 * DEADLINE_S, "the device's watermark")
            until(lambda: rows() >= batches * ROWS, 2 * DEADLINE_S, "its rows in the lake")
        except AssertionError as error:
            raise AssertionError(f"{error}\nbridge: {first.tail()}\nworker: {second.tail()}") from None
    return rows()


def join_step_group(directory: Path, bootstrap_servers: str, own: dict[str, str]) -> None:
    """Wait until a worker's engine has joined the group of a `key=` step. Call `send_through_pipeline()` first."""
    run_dir, file = directory / "run", directory / "counter.py"
    file.write_text(KEYED_JOB)
    command = ["worker", "run", "--bootstrap-servers", bootstrap_servers, "--run-dir", run_dir]
    command += ["--lake", directory / "lake", "--identity", own["worker"], "--session-timeout-s", "6"]
    with (
        Product(run_dir, "worker", edgewater(*command)) as worker,
        Product(run_dir, "worker-counter", edgewater(*command, "--job", file, "--shared-engine", "true")),
    ):
        until(lambda: "job counter has the slots [0," in worker.tail(), 2 * DEADLINE_S, "the group's assignment")
