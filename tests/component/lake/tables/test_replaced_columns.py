"""Tests that a table which takes the name of a dropped one has only its own columns."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from deltalake import DeltaTable

from edgewater.cli.main import main
from edgewater.errors import FencedError, RejectError
from edgewater.system.clock import ManualClock
from lake.commits import Commits, open_commits
from lake.refresh.dropping import drop_table
from lake.transaction_log.records import Decision
from lake.user_transactions.transaction import transact
from tests.support.wait import DEADLINE_S

OLD = [{"id": 1, "most": 5}]
NEW = [{"Most": 2.5, "id": "A-1"}]


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(1_790_000_000_000_000)


@pytest.fixture
def lake(tmp_path: Path, clock: ManualClock) -> Iterator[Commits]:
    with open_commits(tmp_path, create=True, clock=clock) as opened:
        write(opened, OLD)
        yield opened


def write(lake: Commits, rows: list[dict[str, Any]]) -> None:
    lake.write({"machines": pa.Table.from_pylist(rows)})


def read(lake: Commits, at: int | None = None) -> list[dict[str, Any]]:
    return lake.snapshot(at).query("FROM machines").dicts()


def test_new_table_has_its_own_columns_and_earlier_snapshots_have_theirs(lake: Commits, tmp_path: Path) -> None:
    before = lake.snapshot().transaction
    drop_table(lake, "machines")
    write(lake, NEW)
    lake.coordinator.write_checkpoint()
    for handle in (lake, open_commits(tmp_path)):
        assert (read(handle), read(handle, before)) == (NEW, OLD)
    delta = DeltaTable(tmp_path / "tables" / "machines")
    assert delta.to_pyarrow_table(filters=[("id", "=", "A-1")]).to_pylist() == NEW
    assert delta.metadata().configuration["delta.dataSkippingStatsColumns"] == "Most,id"


def test_only_the_first_write_replaces_the_columns(lake: Commits) -> None:
    drop_table(lake, "machines")
    write(lake, NEW)
    transact(lake, lambda change: change.delete("machines", "true"), DEADLINE_S)
    with pytest.raises(RejectError, match="column 'id' of table machines is string"):
        write(lake, [{"id": 1}])


def test_second_of_two_first_writers_is_fenced(lake: Commits) -> None:
    drop_table(lake, "machines")
    late = lake.prepare({"machines": pa.table({"id": [True]})})
    write(lake, NEW)
    with pytest.raises(FencedError):
        lake.commit(late)
    assert read(lake) == NEW


@pytest.mark.parametrize("rows", [[{"id": 2, "most": 6}], [{"id": 2, "note": "more"}]])
def test_write_that_was_prepared_for_the_dropped_table_is_fenced(lake: Commits, rows: list[dict[str, Any]]) -> None:
    late = lake.prepare({"machines": pa.Table.from_pylist(rows)})
    drop_table(lake, "machines")
    write(lake, NEW)
    with pytest.raises(FencedError):
        lake.commit(late)
    assert read(lake) == NEW


def test_same_columns_need_no_newer_version_of_the_format(lake: Commits) -> None:
    drop_table(lake, "machines")
    write(lake, OLD)
    drop_table(lake, "machines")
    write(lake, NEW)
    versions = [record.version for record, _ in lake.records() if isinstance(record.body, Decision)]
    assert versions == [1, 1, 1, 1, 3]


def test_former_columns_are_forgotten_with_the_last_snapshot_that_has_them(lake: Commits, clock: ManualClock) -> None:
    drop_table(lake, "machines")
    write(lake, NEW)
    assert lake.coordinator.read_state(lambda state: len(state.tables["machines"].former_schemas)) == 1
    clock.advance(2 * 3600)
    write(lake, NEW)
    assert lake.coordinator.read_state(lambda state: len(state.tables["machines"].former_schemas)) == 0


def test_file_with_other_types_loads_after_a_drop(tmp_path: Path) -> None:
    open_commits(tmp_path, create=True).close()
    file = tmp_path / "machines.csv"
    for text in ("id,most\n1,5\n", "id,most\nA-1,5\n"):
        file.write_text(text)
        assert main(["lake", "load", "machines", str(file), "--dir", str(tmp_path)]) == 0
        rows = read(open_commits(tmp_path))
        assert main(["lake", "doctor", "--dir", str(tmp_path)]) == 0
        assert main(["lake", "drop", "machines", "--yes", "--dir", str(tmp_path)]) == 0
    assert rows == [{"id": "A-1", "most": 5}]
