"""The columns by which Delta readers may skip files. `test_query_oracle` checks the readers' answers."""

import json
import math
from datetime import date
from pathlib import Path

import pyarrow as pa
import pytest
from deltalake import DeltaTable

import lake
from lake.tables.data_skipping import PROPERTY
from lake.tables.delta import COMMITS_BETWEEN_CHECKPOINTS
from tests.support.cases import as_extended


def _rows(**changed: object) -> pa.Table:
    row = {"id": 1, "value": 1.0, "state": "open", "day": date(2026, 1, 1), "alarm": True, "odd name": 1}
    return pa.Table.from_pylist([row | changed], pa.Table.from_pylist([row]).schema)


def _listed(folder: Path) -> str | None:
    return DeltaTable(folder / "tables/t").metadata().configuration.get(PROPERTY)


def _remove_list(folder: Path) -> None:
    path = folder / "tables/t/_delta_log" / f"{0:020d}.json"
    actions = [json.loads(line) for line in path.read_text().splitlines()]
    del next(action for action in actions if "metaData" in action)["metaData"]["configuration"][PROPERTY]
    path.write_text("\n".join(map(json.dumps, actions)))


@pytest.mark.parametrize(
    ("rows", "listed"),
    [
        (_rows(value=math.nan), "id,state,day"),
        (_rows(state="x" * 300), "id,value,day"),
        (_rows().append_column("added", [[1]]), "id,value,state,day"),
        *as_extended(
            (_rows(value=None, state=None), "id,value,state,day"), (_rows(day=5_000_000), "id,value,state,day")
        ),
    ],
    ids=["nan", "long text", "added column", "nulls", "date beyond 9999"],
)
def test_list_loses_only_the_columns_that_a_new_file_has_no_bounds_for(
    tmp_path: Path, rows: pa.Table, listed: str
) -> None:
    with lake.open(tmp_path, create=True) as here:
        for appended in (_rows(), _rows(), rows, _rows()):
            here.commit({"t": appended})
        assert here.snapshot().rows("t") == 4
    assert _listed(tmp_path) == listed


def test_table_without_a_column_for_the_list_can_be_filtered(tmp_path: Path) -> None:
    with lake.open(tmp_path, create=True) as here:
        here.commit({"t": pa.table({"alarm": [True, False]})})
    assert DeltaTable(tmp_path / "tables/t").to_pyarrow_table(filters=[("alarm", "=", True)]).num_rows == 1


def test_filters_find_files_without_bounds_after_a_delta_checkpoint(tmp_path: Path) -> None:
    with lake.open(tmp_path, create=True) as here:
        for rows in (_rows(id=2, day=5_000_000), _rows(id=3, value=math.inf), *[_rows()] * COMMITS_BETWEEN_CHECKPOINTS):
            here.commit({"t": rows})
    assert list(tmp_path.glob("tables/t/_delta_log/*.checkpoint.parquet"))
    found = DeltaTable(tmp_path / "tables/t").to_pyarrow_table(filters=[("id", ">", 1), ("value", ">", 0.0)])
    assert sorted(found["id"].to_pylist()) == [2, 3]


@pytest.mark.parametrize("action", ["commit", "maintain"])
def test_table_of_an_earlier_release_gets_its_list_once(tmp_path: Path, action: str) -> None:
    with lake.open(tmp_path, create=True) as here:
        here.commit({"t": pa.concat_tables([_rows(), _rows(value=math.nan)])})
    _remove_list(tmp_path)
    with lake.open(tmp_path) as here:
        if action == "commit":
            here.commit({"t": _rows()})
        else:
            assert here.maintain() == ["t: listed the columns by which Delta readers may skip files"]
        assert _listed(tmp_path) == "id,state,day"
        assert here.snapshot().versions["t"] == DeltaTable(tmp_path / "tables/t").version()
        assert here.maintain() == []
