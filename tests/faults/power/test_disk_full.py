"""Fill small tmpfs file systems under the spool, the Kafka log and the lake, with real processes.

Each component must report the full disk in its status, lose no accepted data and resume when there is space.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.faults.chain import Chain, running_chain
from tests.support.faults.chaos_disk import filled, small_disk
from tests.support.required import requires
from tests.support.services.servers import EmbeddedLog, EmbeddedMqtt, Services
from tests.support.wait import until

DEVICE = "dev-0"
FULL = ("No space left", "no space left", "disk is full", "free space", "free some space")


@pytest.fixture
def mounted(tmp_path: Path) -> Iterator[Callable[[Path, str], Path]]:
    """Mounts a tmpfs of a size at a folder, until the test is over."""
    requires("small-disk")
    with contextlib.ExitStack() as disks:

        def mount(folder: Path, size: str) -> Path:
            disks.enter_context(small_disk(folder, size))
            return folder

        yield mount


def _says_full(status: Callable[[], dict[str, Any] | None], who: str) -> str:
    def text() -> str:
        return str(status() or "")

    until(lambda: any(words in text() for words in FULL), what=f"{who} to say that its disk is full: {text()[-500:]}")
    return next(words for words in FULL if words in text())


@pytest.mark.extended
def test_full_disk_under_spool_log_or_lake_is_reported_and_loses_nothing(
    tmp_path: Path, mounted: Callable[[Path, str], Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KNOWN_ROWS", "100")
    log_disk = mounted(tmp_path / "log", "64m")
    lake_disk = mounted(tmp_path / "lake", "64m")
    spool_disk = mounted(tmp_path / "agent" / DEVICE, "64m")
    with EmbeddedMqtt(tmp_path / "run") as mqtt, EmbeddedLog(log_disk, tmp_path / "run") as log:
        services = Services(kind="embedded", directory=tmp_path, mqtt=mqtt, log=log)
        with running_chain(services, tmp_path, [DEVICE]) as chain:
            _scenario(chain, log_disk, lake_disk, spool_disk)


def _scenario(chain: Chain, log_disk: Path, lake_disk: Path, spool_disk: Path) -> None:
    agent, worker = chain.agents[DEVICE], chain.products["worker"]

    def count(name: str) -> int:
        return int((agent.status() or {}).get(name, 0))

    def more(name: str, by: int = 1000) -> None:
        before = count(name)
        until(lambda: count(name) > before + by, what=f"{by} more {name}")

    more("rows_durable")
    alerts = {}
    with filled(log_disk):
        alerts["log"] = _says_full(chain.services.log.status, "the log")  # type: ignore[union-attr]
        more("rows_accepted", 2000)
        assert count("spool_batches") > 0, "with the log's disk full the agent keeps spooling"
    more("rows_durable", 3000)
    with filled(lake_disk):
        alerts["worker"] = _says_full(worker.status, "the worker")
        more("rows_durable", 2000)
    with filled(spool_disk):
        alerts["agent"] = _says_full(agent.status, "the agent")
    more("rows_durable")
    until(lambda: not (agent.status() or {}).get("last_error"), what="the agent's status to be clear again")
    chain.drain()
    comparison = chain.landed()
    assert comparison.equal, comparison
    print(f"figure: full disks: {alerts}; {comparison.accepted} rows accepted, each landed once")
