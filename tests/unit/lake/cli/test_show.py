"""Tests for `edgewater lake show N`."""

import json
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from edgewater.errors import RejectError
from lake.tables.staging import PositionUpdate
from lake.transaction_log import checkpoint
from lake.transaction_log.coordinator import AbortedError
from tests.component.lake.cli.test_commands import _run


def _rows(*numbers: int) -> pa.Table:
    return pa.table({"n": list(numbers)})


@pytest.fixture
def here(tmp_path: Path) -> lake.Lake:
    """Create a lake with a table of three rows."""
    here = lake.open(tmp_path / "lake", create=True)
    here.commit({"a": _rows(1, 2, 3)})
    here.close()
    return here


def _shown(here: lake.Lake, number: int, capsys: pytest.CaptureFixture[str]) -> dict[str, object]:
    assert _run("show", str(number), "--dir", here.location, "--json") == 0
    found: dict[str, object] = json.loads(capsys.readouterr().out)
    return found


def test_show_lists_files_rows_positions_and_the_publication(
    here: lake.Lake, capsys: pytest.CaptureFixture[str]
) -> None:
    with here.transaction() as t:
        t.overwrite("a", _rows(7), where="n < 3")
        t.append("b", _rows(1, 2))
    assert t.number is not None
    found = _shown(here, t.number, capsys)
    a, b = found["tables"]  # type: ignore[misc]
    assert {key: a[key] for key in ("table", "files added", "rows added", "files removed", "rows removed")} == {
        "table": "a", "files added": 2, "rows added": 2, "files removed": 1, "rows removed": 3,
    }  # fmt: skip
    assert (b["rows added"], b["bytes added"], b["columns"]) == (2, b["added"][0]["bytes"], 1)
    assert found["published"]["through"] == t.number  # type: ignore[index]
    assert (found["void"], found["links"]) == (None, [])
    assert _run("show", str(t.number), "--dir", here.location) == 0
    out = capsys.readouterr().out
    assert out.startswith(f"transaction {t.number}, 20")
    assert "a      + " in out
    assert "a      - " in out
    assert f"the snapshot through {t.number}" in out
    link = PositionUpdate(
        job="j", partition=3, origin_transaction=0, offset=42, topic_id="t", last_record_crc=None, state=b"x" * 20_000
    )
    number = here._commits.write({}, [link])
    (shown,) = _shown(here, number, capsys)["links"]  # type: ignore[misc]
    assert (shown["job"], shown["partition"], shown["offset"], shown["state bytes"]) == ("j", 3, 42, 20_000)


def test_show_reports_unpublished_and_rejected_transactions(
    here: lake.Lake, capsys: pytest.CaptureFixture[str]
) -> None:
    number = here._commits.commit(here._commits.prepare({"a": _rows(4)}))
    assert _shown(here, number, capsys)["published"] is None
    _run("show", str(number), "--dir", here.location)
    assert capsys.readouterr().out.endswith("committed, but not visible yet\n")
    here._commits.publish()
    here.close()
    # This record was valid when its writer checked, but another writer got in first.
    prepared = here._commits.prepare({"a": _rows(5)})
    here._commits.coordinator.give_up(prepared.decision.staging)
    with pytest.raises(AbortedError):
        here._commits.commit(prepared)
    with here._commits.coordinator._log_lock:
        added = here._commits.coordinator._log.add(lambda log_state: prepared.decision, "lake.decide")
    assert added is not None
    assert _shown(here, added[0], capsys)["void"] == "aborted"
    _run("show", str(added[0]), "--dir", here.location)
    assert capsys.readouterr().out.endswith("rejected (aborted): it had already been aborted\n")


def test_show_explains_why_a_number_is_not_a_transaction(here: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(RejectError, match="record 2 is not a transaction but a lease; `edgewater lake log` lists all"):
        _run("show", "2", "--dir", here.location)
    # A slow commit renews its lease, which adds records.
    last_number = len(here._commits.coordinator._log.records())
    with pytest.raises(RejectError, match=f"there is no transaction 99 yet, the last record is {last_number}$"):
        _run("show", "99", "--dir", here.location)
    with pytest.raises(RejectError, match="transactions are numbered from 1, there is no 0"):
        _run("show", "0", "--dir", here.location)
    monkeypatch.setattr(checkpoint, "RECORDS_BETWEEN_MIN", 2)
    for n in range(8):
        here.commit({"a": _rows(n)})
    with pytest.raises(RejectError, match=r"transaction 1 was cleaned from the log, which begins with record \d+"):
        _run("show", "1", "--dir", here.location)


def test_row_counts_of_old_removed_files_come_from_the_previous_snapshot(
    here: lake.Lake, monkeypatch: pytest.MonkeyPatch
) -> None:
    from lake.cli.show import describe_transaction

    monkeypatch.setattr(checkpoint, "RECORDS_BETWEEN_MIN", 2)
    for n in range(8):
        here.commit({"b": _rows(n)})
    with here.transaction() as t:
        t.delete("a", where="true")
    assert t.number is not None
    (table,) = describe_transaction(here._commits, t.number)["tables"]
    assert (table["files removed"], table["rows removed"]) == (1, 3)
