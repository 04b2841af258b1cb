"""Fill small tmpfs file systems under the spool, the Kafka log and the lake, with real processes.

Each component must report the full disk in its status, lose no accepted data and resume when there is space.
"""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.faults.chain import Chain, running_chain
from tests.support.faults.chaos_disk import full_disk, small_disk
from tests.support.required import requires
from tests.support.services.servers import EmbeddedLog, EmbeddedMqtt, Services
from tests.support.wait import until

DEVICE = "dev-0"
FULL = ("No space left", "no space left", "disk is full", "free space", "free some space")


@pytest.fixture
def mount_disk(tmp_path: Path) -> Iterator[Callable[[Path, str], Path]]:
    """Yield a function that mounts a tmpfs of a given size on a folder until the test ends."""
    requires("small-disk")
    with contextlib.ExitStack() as disks:

        def mount(folder: Path, size: str) -> Path:
            disks.enter_context(small_disk(folder, size))
            return folder

        yield mount


def _wait_for_full_disk_alert(status: Callable[[], dict[str, Any] | None], service: str) -> str:
    def text() -> str:
        return str(status() or "")

    until(
        lambda: any(words in text() for words in FULL), what=f"{service} to say that its disk is full: {text()[-500:]}"
    )
    return next(words for words in FULL if words in text())


@pytest.mark.extended
def test_full_disk_under_spool_log_or_lake_is_reported_and_loses_nothing(
    tmp_path: Path, mount_disk: Callable[[Path, str], Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KNOWN_ROWS", "100")
    log_disk = mount_disk(tmp_path / "log", "64m")
    lake_disk = mount_disk(tmp_path / "lake", "64m")
    spool_disk = mount_disk(tmp_path / "agent" / DEVICE, "64m")
    with EmbeddedMqtt(tmp_path / "run") as mqtt, EmbeddedLog(log_disk, tmp_path / "run") as log:
        services = Services(kind="embedded", directory=tmp_path, mqtt=mqtt, log=log)
        with running_chain(services, tmp_path, [DEVICE]) as chain:
            _scenario(chain, log_disk, lake_disk, spool_disk)


def _scenario(chain: Chain, log_disk: Path, lake_disk: Path, spool_disk: Path) -> None:
    agent, worker = chain.agents[DEVICE], chain.products["worker"]

    def count(name: str) -> int:
        return int((agent.status() or {}).get(name, 0))

    def wait_for_increase(name: str, by: int = 1000) -> None:
        before = count(name)
        until(lambda: count(name) > before + by, what=f"{by} more {name}")

    wait_for_increase("rows_durable")
    alerts = {}
    with full_disk(log_disk):
        alerts["log"] = _wait_for_full_disk_alert(chain.services.log.status, "the log")  # type: ignore[union-attr]
        wait_for_increase("rows_accepted", 2000)
        assert count("spool_batches") > 0, "with the log's disk full the agent keeps spooling"
    wait_for_increase("rows_durable", 3000)
    with full_disk(lake_disk):
        alerts["worker"] = _wait_for_full_disk_alert(worker.status, "the worker")
        wait_for_increase("rows_durable", 2000)
    with full_disk(spool_disk):
        alerts["agent"] = _wait_for_full_disk_alert(agent.status, "the agent")
    wait_for_increase("rows_durable")
    until(lambda: not (agent.status() or {}).get("last_error"), what="the agent's status to be clear again")
    chain.drain()
    comparison = chain.wait_for_lake()
    assert comparison.equal, comparison
    print(f"figure: full disks: {alerts}; {comparison.accepted} rows accepted, each landed once")
