"""Test lake maintenance in a worker that is also writing rows."""

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from lake.commits import open_commits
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


def test_new_lake_stores_no_minutes_until_a_retention_needs_them(chain: Chain) -> None:
    rng = random.Random(8)
    minutes_folder = Path(chain.lake, "tables/readings_1m")
    with chain.worker() as worker:
        worker.ready()
        chain.produce(rng, 20)
        chain.expect_everything()
    assert not minutes_folder.exists()

    with chain.worker(EDGEWATER_WORKER__RETENTION="readings=100y") as worker, open_commits(chain.lake) as commits:
        worker.ready()

        def has_table() -> bool:
            chain.produce(rng, 2)
            return not commits.snapshot().minutes_are_view

        until(has_table, what="the stored minutes")
        chain.produce(rng, 20)
        chain.expect_everything()
        assert commits.snapshot().files("readings_1m")[0].startswith(str(minutes_folder))
