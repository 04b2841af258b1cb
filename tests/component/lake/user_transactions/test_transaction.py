"""Tests of `Transaction`: its changes, its reads and its limits."""

from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import lake
from edgewater.errors import LimitError, RejectError
from lake.snapshot import unwrap_snapshot
from lake.staging import row_deletion
from lake.staging.predicates import parse_predicate
from lake.tables.aggregate import partials_from
from lake.tables.schema import READINGS
from lake.user_transactions import transaction as changes
from tests.support.data.lake_pairs import all_rows, in_block, on_disk, pairs
from tests.support.data.lake_rows import START_US, readings


def _files(here: lake.Lake, table: str) -> set[str]:
    return {Path(path).name for path in here.snapshot().files(table)}


@pytest.fixture
def here(tmp_path: Path) -> lake.Lake:
    """A lake whose table a has rows 1 to 3 and 4 to 6 in two files, and whose table b is empty."""
    here = lake.open(tmp_path / "lake", create=True)
    here.commit({"a": pairs((1, "u"), (2, "v"), (3, "w"))})
    here.commit({"a": pairs((4, "u"), (5, "v"), (6, "w"))})
    here.close()
    return here


def test_transaction_changes_several_tables_atomically(here: lake.Lake) -> None:
    before = here._commits.progress().transaction
    with here.transaction() as t:
        t.append("b", pa.table({"n": [1]}))
        t.append("b", pa.table({"n": [2], "more": ["x"]}))
        t.overwrite("a", pairs((2, "V")), where="id = ?", parameters=[2])
        t.delete("a", where="x = 'w' AND id > 4")
        assert t.number is None
    assert t.number is not None
    assert t.removed == {"a": 2}
    assert all_rows(here, "a") == [(1, "u"), (2, "V"), (3, "w"), (4, "u"), (5, "v")]
    assert all_rows(here, "b") == [(1, None), (2, "x")]
    assert here.snapshot().transaction == t.number
    assert len(all_rows(here, "a", before)) == 6
    assert here._commits.read_position("any", 0).transaction == 0


def test_delete_leaves_files_without_a_match_untouched(here: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    first, second = sorted(_files(here, "a"))
    chosen: list[list[str]] = []
    real = row_deletion._run_with_predicates

    def asked(relation: Any, sql: str, conditions: Any) -> pa.Table:
        chosen.append([Path(file).name for file in relation.files])
        return real(relation, sql, conditions)

    monkeypatch.setattr("lake.staging.row_deletion._run_with_predicates", asked)
    with here.transaction() as t:
        t.delete("a", where="id <= 2")
    assert chosen == [[first]]
    assert second in _files(here, "a")
    kept = _files(here, "a")
    with here.transaction() as t:
        t.delete("a", where="id IN (4, 5, 6)")
    assert t.removed == {"a": 3}
    assert _files(here, "a") == kept - {second}
    assert all_rows(here, "a") == [(3, "w")]


def test_per_file_match_counts_equal_those_of_a_single_query(here: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    conditions = [parse_predicate("a", "id IN (1, 2, 4)", (), unwrap_snapshot(here.snapshot()).columns("a"))]
    snapshot = unwrap_snapshot(here.snapshot())
    at_once = row_deletion._count_matches(snapshot, "a", snapshot.file_list("a"), conditions)
    monkeypatch.setattr(snapshot, "files", lambda table: ["s3://bucket/file"])
    assert row_deletion._count_matches(snapshot, "a", snapshot.file_list("a"), conditions) == at_once
    assert sorted(at_once.values()) == [1, 2]


def test_overwrite_without_a_condition_replaces_the_whole_table(here: lake.Lake) -> None:
    with here.transaction() as t:
        t.overwrite("a", pairs((9, "z")))
    assert (t.removed, all_rows(here, "a")) == ({"a": 6}, [(9, "z")])
    with here.transaction() as t:
        t.overwrite("a", pairs())
    assert all_rows(here, "a") == []
    with here.transaction() as t:
        t.overwrite("new", pairs((1, "first")), where="id = 1")
    assert all_rows(here, "new") == [(1, "first")]


def test_delete_also_removes_rows_appended_earlier_in_the_transaction(here: lake.Lake) -> None:
    with here.transaction() as t:
        t.append("a", pairs((7, "u"), (8, "v")))
        t.delete("a", where="id IN (1, 7)")
        t.overwrite("a", pairs((2, "V"), (8, "W")), where="id IN (2, 8)")
        t.append("made", pa.table({"n": [1, 2, 3]}))
        t.delete("made", where="n >= 2")
    assert all_rows(here, "a") == [(2, "V"), (3, "w"), (4, "u"), (5, "v"), (6, "w"), (8, "W")]
    assert all_rows(here, "made") == [(1,)]
    assert t.removed == {"a": 2}


def test_exception_in_the_block_changes_nothing(here: lake.Lake) -> None:
    records, files = len(here._commits.records()), on_disk(here, "a")

    def block() -> None:
        with here.transaction() as t:
            t.append("a", pairs((7, "x")))
            t.delete("a", where="id = 1")
            raise KeyError("own")

    with pytest.raises(KeyError, match="own"):
        block()
    assert (len(here._commits.records()), on_disk(here, "a")) == (records, files)
    assert len(all_rows(here, "a")) == 6


def test_transaction_without_changes_writes_no_record(here: lake.Lake) -> None:
    records = len(here._commits.records())
    with here.transaction() as t:
        t.delete("a", where="id = 99")
        t.append("a", pairs())
    assert (t.number, t.removed, len(here._commits.records())) == (None, {}, records)


def test_reads_see_only_the_initial_snapshot(here: lake.Lake) -> None:
    with here.transaction() as t:
        t.append("a", pairs((7, "own")))
        here.commit({"a": pairs((8, "other"))})
        assert len(t.table("a").scan()) == 6
        assert t.query("SELECT max(id) AS id FROM a").arrow()["id"].to_pylist() == [6]
    assert len(all_rows(here, "a")) == 8


def test_partial_rows_can_be_deleted_only_by_key_columns(here: lake.Lake) -> None:
    for seq in (1, 2):
        here.commit({"readings_1m": partials_from(readings(10, seq=seq).cast(READINGS))})
    with pytest.raises(RejectError, match=r"no column count(.|\n)*are chosen by their keys \(minute, device, name\)"):
        in_block(here, lambda t: t.delete("readings_1m", where="count > 5"))
    with here.transaction() as t:
        t.delete("readings_1m", where="readings_1m.name = 'a'")
    assert t.removed == {"readings_1m": 2}
    found = here.query("SELECT name, count FROM readings_1m").arrow().to_pylist()
    assert found == [{"name": "b", "count": 10}]
    with here.transaction() as t:
        t.overwrite("readings_1m", partials_from(readings(4, seq=3).cast(READINGS)), where="name = 'b'")
        t.delete("readings_1m", where="name = 'a'")
    assert here.query("SELECT name, count FROM readings_1m").arrow().to_pylist() == [{"name": "b", "count": 2}]


def test_rewrite_preserves_every_remaining_value(here: lake.Lake) -> None:
    rows = pa.table(
        {
            "id": pa.array(range(6), pa.int64()),
            "ts": pa.array([START_US, None, -(2**62), 2**62, 0, 1], pa.timestamp("us", tz="UTC")),
            "v": [float("nan"), float("inf"), -0.0, 5e-324, None, 1.0],
            "f": pa.array([0.1, None, float("-inf"), 1e-45, 3.0, 4.0], pa.float32()),
            "d": pa.array([0, -700_000, None, 2_000_000, 1, 2], pa.date32()),
            "y": pa.array([b"\x00\xff", b"", None, b"a", b"b", b"c"], pa.binary()),
            "s": pa.array(["", "\x00", "ü€𝄞", None, "'", '"'], pa.string()).dictionary_encode(),
            "o": pa.array([True, False, None, True, False, True]),
            "i": pa.array([127, -128, None, 0, 1, 2], pa.int8()),
        }
    )
    here.commit({"values": rows})
    here.commit({"values": rows.append_column("later", pa.array(["x"] * 6))})
    before = here.table("values").scan().arrow()
    with here.transaction() as t:
        t.delete("values", where="id = 5")
    assert t.removed == {"values": 2}
    kept = before.filter(pa.compute.not_equal(before["id"], 5)).sort_by([("id", "ascending"), ("later", "ascending")])
    after = here.table("values").scan().arrow().sort_by([("id", "ascending"), ("later", "ascending")])
    assert after.schema == kept.schema
    assert after.drop_columns(["v"]).equals(kept.drop_columns(["v"]))
    assert list(map(repr, after["v"].to_pylist())) == list(map(repr, kept["v"].to_pylist()))


def test_remaining_rows_are_streamed_into_bounded_files_in_order(
    here: lake.Lake, monkeypatch: pytest.MonkeyPatch
) -> None:
    here.commit({"many": pa.table({"n": range(10_000)})})
    monkeypatch.setattr(row_deletion, "ROWS_MAX", 1500)
    monkeypatch.setattr(row_deletion, "_BATCH_ROWS", 2048)
    with here.transaction() as t:
        t.delete("many", where="n % 10 = 3")
    assert t.removed == {"many": 1000}
    found = here.table("many").scan().arrow()["n"].to_pylist()
    assert found == [n for n in range(10_000) if n % 10 != 3]
    assert len(_files(here, "many")) > 3


def test_condition_that_fails_on_a_value_changes_nothing(here: lake.Lake) -> None:
    files = on_disk(here, "a")

    def block(t: lake.Transaction) -> None:
        t.append("b", pairs((1, "x")))
        t.delete("a", where="x::INT = 3")

    with pytest.raises(RejectError, match=r"the condition 'x::INT = 3' on table a cannot be used: Could not convert"):
        in_block(here, block)
    assert on_disk(here, "a") == files
    assert on_disk(here, "b") == set()


def test_invalid_operations_are_rejected_immediately(here: lake.Lake) -> None:
    with here.transaction() as t:
        with pytest.raises(RejectError, match="there is no table 'c' in this snapshot"):
            t.delete("c", where="true")
        with pytest.raises(RejectError, match="column 'id' of table a is long"):
            t.append("a", pa.table({"id": ["text"]}))
        t.append("new", pa.table({"id": [1]}))
        with pytest.raises(
            RejectError, match="rows appended to table new earlier in this transaction are incompatible with"
        ):
            t.append("new", pa.table({"id": ["text"]}))
        with pytest.raises(RejectError, match="there is no column y"):
            t.overwrite("a", pairs((1, "x")), where="y = 1")
    with pytest.raises(RejectError, match="begin another"):
        t.append("a", pairs((1, "x")))
    with pytest.raises(RejectError, match="a transaction can be used only once"):
        t.__enter__()
    with pytest.raises(RejectError, match=r"only inside `with here.transaction\(\) as t:`"):
        here.transaction().delete("a", where="true")


def test_appended_bytes_are_limited(here: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(changes, "APPENDED_BYTES_MAX", 100)
    with pytest.raises(LimitError, match="append in several transactions"):
        in_block(here, lambda t: [t.append("a", pairs((number, "x"))) for number in range(100)])
    assert len(all_rows(here, "a")) == 6


def test_appends_may_have_different_dictionaries(here: lake.Lake) -> None:
    with here.transaction() as t:
        for text in ("p", "q"):
            t.append("coded", pa.table({"x": pa.array([text]).dictionary_encode()}))
        t.append("coded", pa.table({"x": ["r"]}))
    assert all_rows(here, "coded") == [("p",), ("q",), ("r",)]
