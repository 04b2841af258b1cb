"""Test a cloned device (two live spools with one name) and a spool restored from an old disk image.

No data on either disk may be lost or duplicated. A clone must appear in the agent's status and in the bridge's
status, which `edgewater status` reads.
"""

import shutil
import signal
from pathlib import Path

import pytest

import lake
from edgewater.status.status_file import read_status
from edgewater_server.operations.demo.verify import ledger_rows
from tests.faults.chain import Chain, running_chain
from tests.support.processes import Product
from tests.support.services.servers import embedded_services
from tests.support.wait import DEADLINE_S, until

DEVICE = "dev-0"


def _spool(chain: Chain) -> Path:
    return chain.directory / "agent" / DEVICE


def _rows(agent: Product, name: str = "rows_accepted") -> int:
    return int((agent.status() or {}).get(name, 0))


def _wait_for_agent_error(agent: Product, words: str) -> None:
    def problem() -> str:
        return str((agent.status() or {}).get("last_error", ""))

    try:
        until(lambda: words in problem(), what=f"{words!r} in the agent's status")
    except AssertionError as error:
        raise AssertionError(f"{error}; it says {problem()!r}") from None


def _wait_for_bridge_report(chain: Chain, words: str) -> None:
    def devices() -> str:
        return str(read_status(chain.run_dir, "bridge-devices"))

    until(lambda: words in devices(), what=f"{words!r} in the bridge's status")


def _expect_exactly(chain: Chain, *spools: Path) -> int:
    """Wait for the rows of these ledgers, assert that the lake has exactly those, and return their number."""
    expected = {row[:4] for spool in spools for row in ledger_rows(spool / "spool.sqlite")}

    def read_row_keys() -> list[tuple[object, ...]]:
        snapshot = lake.open(chain.lake).snapshot()
        if "readings" not in snapshot.tables:
            return []
        table = snapshot.scan("readings", columns=["device", "epoch", "seq", "row"])
        return [tuple(row.values()) for row in table.to_pylist()]

    until(lambda: len(read_row_keys()) >= len(expected), what=f"{len(expected)} rows in the lake", poll_s=0.5)
    rows = read_row_keys()
    assert len(rows) == len(set(rows)), "rows landed twice"
    assert set(rows) == expected
    return len(rows)


@pytest.mark.extended
def test_cloned_device_is_reported_and_loses_or_duplicates_nothing(tmp_path: Path) -> None:
    with embedded_services(tmp_path) as services, running_chain(services, tmp_path, [DEVICE]) as chain:
        original = chain.agents[DEVICE]
        until(lambda: _rows(original) > 200, what="rows")
        original.signal(signal.SIGSTOP)
        clone_dir = tmp_path / "clone"
        shutil.copytree(_spool(chain), clone_dir)
        original.signal(signal.SIGCONT)
        clone_paths = {str(_spool(chain)): str(clone_dir), str(chain.run_dir): str(tmp_path / "clone-run")}
        command = [clone_paths.get(part, part) for part in original.command]
        clone = Product(
            tmp_path / "clone-run",
            original.name,
            command,
            environment=original.environment,
            end_timeout_s=2 * DEADLINE_S,
        )
        with clone:
            _wait_for_agent_error(original, "another agent is connected under this device's name")
            _wait_for_agent_error(clone, "another agent is connected under this device's name")
            _wait_for_bridge_report(chain, "another agent is connected under this device's name")
            assert clone.terminate() == 0
        assert original.terminate() == 0
        rows = _expect_exactly(chain, _spool(chain), clone_dir)
        print(f"figure: clone: {rows} rows of two disks, each once; both agents reported it")


@pytest.mark.extended
def test_spool_restored_from_an_old_image_loses_or_duplicates_nothing(tmp_path: Path) -> None:
    with embedded_services(tmp_path) as services, running_chain(services, tmp_path, [DEVICE]) as chain:
        agent, bridge = chain.agents[DEVICE], chain.products["bridge"]
        until(lambda: _rows(agent) > 200, what="rows")
        bridge.kill()
        before = _rows(agent)
        until(lambda: _rows(agent) > before + 200, what="rows that wait")
        agent.signal(signal.SIGSTOP)
        image = tmp_path / "image"
        shutil.copytree(_spool(chain), image)
        agent.signal(signal.SIGCONT)
        before = _rows(agent)
        until(lambda: _rows(agent) > before + 200, what="rows that the image lacks")
        before = _rows(agent)
        bridge.start()
        until(lambda: _rows(agent, "rows_durable") > before, what="the backlog to be durable")
        agent.kill()
        lost = tmp_path / "lost"
        _spool(chain).rename(lost)
        image.rename(_spool(chain))
        agent.start()
        until(lambda: "is drained at seq" in agent.tail(), what="the image's session to be closed")
        until(lambda: _rows(agent, "rows_durable") > 0, what="new rows to be durable")
        assert agent.terminate() == 0
        # Unsent rows that were only on the lost disk cannot be recovered.
        durable = _expect_at_least(chain, _spool(chain))
        print(f"figure: restored: {durable} rows of the image and after it, each once")


def _expect_at_least(chain: Chain, spool: Path) -> int:
    """Like `_expect_exactly`, but allow other rows if they are not duplicated."""
    expected = {row[:4] for row in ledger_rows(spool / "spool.sqlite")}

    def read_row_keys() -> list[tuple[object, ...]]:
        table = lake.open(chain.lake).snapshot().scan("readings", columns=["device", "epoch", "seq", "row"])
        return [tuple(row.values()) for row in table.to_pylist()]

    until(lambda: expected <= set(read_row_keys()), what=f"{len(expected)} rows in the lake", poll_s=0.5)
    rows = read_row_keys()
    assert len(rows) == len(set(rows)), "rows landed twice"
    return len(expected)
