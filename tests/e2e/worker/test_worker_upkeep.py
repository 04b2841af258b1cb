"""Test lake maintenance in a worker that is also writing rows."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.services.worker_chain import Chain
from tests.support.wait import until


@pytest.fixture
def chain(tmp_path: Path) -> Iterator[Chain]:
    """Yield a running log with its topics and shard table."""
    chain = Chain(tmp_path)
    yield chain
    chain.producer.close()
    chain.log.stop()


def test_worker_compacts_files_under_load_and_keeps_each_row_once(chain: Chain) -> None:
    rng = random.Random(7)
    settings = {
        "EDGEWATER_WORKER__COMMIT_INTERVAL_S": "0.02",
        "EDGEWATER_WORKER__MAINTENANCE_SHARE": "1",
        "EDGEWATER_WORKER__RETENTION": "skipped=1h",
    }
    with chain.worker(**settings) as worker:
        worker.ready()

        def upkeep() -> dict[str, Any]:
            status = worker.status() or {}
            return dict(status.get("upkeep") or {})

        def merged() -> bool:
            chain.produce(rng, 2)
            return bool(upkeep().get("merges", 0) >= 2)

        until(merged, what="two merges")
        chain.expect_everything()
        found = upkeep()
        assert (found["elected"], found["errors"], found["last_error"]) == (True, 0, "")
        assert found["tables"]["readings"]["files"] > 0
        assert worker.status()["alarms"] == []  # type: ignore[index]
