"""Tests that the lake doctor passes a healthy lake, finds each kind of problem, and repairs those that it can."""

import json
import os
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake

import lake
from edgewater.text.doctor_findings import Finding
from lake.damage.log_checks import STALE_STAGING_S
from lake.damage.table_checks import check_tables
from lake.stores import paths
from lake.stores.storage import LEFTOVER_S
from lake.tables.staging import PositionUpdate
from lake.transaction_log.coordinator import Coordinator
from lake.transaction_log.lease import get_process_namespace
from lake.transaction_log.records import Lease
from tests.support.data.data_files import list_data_files
from tests.support.data.lake_rows import readings
from tests.support.wait import DEADLINE_S

STATE = b"state" * 5000


def _link(origin: int, state: bytes = STATE) -> PositionUpdate:
    return PositionUpdate(
        job="j", partition=0, origin_transaction=origin, offset=1, topic_id="t", last_record_crc=None, state=state
    )


@pytest.fixture
def here(tmp_path: Path) -> lake.Lake:
    """Create a lake with two tables of two files each, and a consumer position whose state is in a file."""
    here = lake.open(tmp_path / "lake", create=True)
    for seq in (1, 2):
        here.commit({"readings": readings(10, seq=seq), "other": pa.table({"n": [seq]})})
    here._commits.write({}, [_link(0)])
    here.close()
    return here


def _root(here: lake.Lake) -> Path:
    return Path(here.location)


def _found(here: lake.Lake, *, deep: bool = False) -> dict[str, str]:
    """Return the evidence of each finding, by check and subject."""
    examination = here._commits.examine(patience_s=0, deep=deep)
    assert examination.mended == []
    return {f"{each.check} {each.subject}": each.evidence for each in examination.findings}


def _mended(here: lake.Lake) -> list[str]:
    """Repair the lake, assert that no problem remains, and return what was repaired."""
    examination = here._commits.examine(patience_s=0, mend=True)
    assert examination.findings == []
    assert here._commits.examine(patience_s=0).findings == []
    return [f"{each.check} {each.subject}" for each in examination.mended]


def _data_file(here: lake.Lake, table: str = "readings") -> Path:
    return Path(min(here.snapshot().files(table)))


def _older(path: Path, seconds: float) -> None:
    os.utime(path, (time.time() - seconds,) * 2)


def test_healthy_or_empty_lake_has_no_findings(here: lake.Lake, tmp_path: Path) -> None:
    assert here._commits.examine(deep=True).checked == {"tables": 2, "files": 4, "transaction": 6}
    assert _found(here, deep=True) == {}
    assert _found(lake.open(tmp_path / "empty", create=True)) == {}


def test_unpublished_transactions_are_found_and_published(here: lake.Lake) -> None:
    number = here._commits.commit(here._commits.prepare({"readings": readings(10, seq=3)}))
    evidence = _found(here)["transactions waiting"]
    assert f"1 committed, from {number} to {number}, the oldest at 20" in evidence
    assert "are not visible, and no writer published them within 0 s (nobody holds the lease)" in evidence
    assert _mended(here) == ["transactions waiting"]
    assert here.snapshot().rows("readings") == 30


def test_half_applied_transaction_is_reported_as_unpublished_and_completed(
    here: lake.Lake, monkeypatch: pytest.MonkeyPatch
) -> None:
    number = here._commits.commit(
        here._commits.prepare({"readings": readings(10, seq=3), "other": pa.table({"n": [3]})})
    )
    with monkeypatch.context() as patched:
        patched.setattr(Coordinator, "_publish", lambda *_: False)
        assert here._commits.publish() < number
    here.close()
    assert DeltaTable(str(_root(here) / "tables" / "other")).version() == here.snapshot().versions["other"] + 1
    assert list(_found(here)) == ["transactions waiting"]
    assert _mended(here) == ["transactions waiting"]
    assert here.snapshot().transaction == number
    assert (here.snapshot().rows("readings"), here.snapshot().rows("other")) == (30, 3)


def test_transaction_published_within_the_timeout_is_not_reported(here: lake.Lake) -> None:
    number = here._commits.commit(here._commits.prepare({"readings": readings(10, seq=3)}))
    looks = 0
    view = here._commits.coordinator.read_state

    def applying(read):  # type: ignore[no-untyped-def]
        nonlocal looks
        looks += 1
        if looks == 3:
            here._commits.publish()
        return view(read)

    here._commits.coordinator.read_state = applying  # type: ignore[method-assign]
    assert here._commits.examine(patience_s=DEADLINE_S).findings == []
    assert here.snapshot().transaction == number


def test_stalled_lease_holder_is_named_in_the_finding(here: lake.Lake) -> None:
    other = lake.open(here.location)
    other._commits.publish()
    other.commit({"other": pa.table({"n": [3]})})  # it holds the lease from here on
    here._commits.commit(here._commits.prepare({"readings": readings(10, seq=3)}))
    evidence = _found(here)["transactions waiting"]
    assert f"of process {os.getpid()}, last sign of life 0 s ago" in evidence or "sign of life 1 s ago" in evidence


def test_lease_of_a_dead_process_is_released(here: lake.Lake) -> None:
    coordinator = here._commits.coordinator
    with coordinator._log_lock:
        state = coordinator._log.refresh().lease
        assert state is not None
        lease = Lease(state.number, "h", 5000, get_process_namespace(), "999999999 1")
        added = coordinator._log.add(lambda log_state: lease, "lake.lease")
    assert added is not None
    assert (
        f"lease {added[0]} is held by process 999999999 of this machine, which is no longer running"
        in _found(here)["lease holder"]
    )
    assert _mended(here) == ["lease holder"]


def test_delta_log_behind_the_published_version_is_found_but_not_repaired(here: lake.Lake) -> None:
    (_root(here) / "tables/readings/_delta_log" / f"{1:020d}.json").rename(_root(here) / "saved")
    (_root(here) / "tables/other/_delta_log" / f"{2:020d}.json").unlink()
    found = _found(here)
    assert found["tables other log"] == "the Delta log of other ends with version 1, published is 2"
    assert "tables readings log" in found
    examination = here._commits.examine(patience_s=0, mend=True)
    assert (len(examination.findings), examination.mended) == (len(found), [])


def test_delta_commit_by_another_program_is_found(here: lake.Lake) -> None:
    write_deltalake(str(_root(here) / "tables/other"), pa.table({"n": [7]}), mode="append")
    evidence = _found(here)["tables other ahead"]
    assert "the Delta log of other has version 3, published is 2: another program wrote it" in evidence
    assert "3: WRITE by delta-rs:" in evidence
    commit = _root(here) / "tables/other/_delta_log" / f"{3:020d}.json"
    commit.write_bytes(commit.read_bytes()[:-9])
    assert "(3: cut short)" in _found(here)["tables other ahead"]
    assert here._commits.examine(patience_s=0, mend=True).mended == []


def test_concurrent_commits_are_not_reported_as_problems(here: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    seqs = iter(range(3, 9))

    def looked_late(*arguments: Any, **options: Any) -> Iterator[Finding]:
        with lake.open(here.location) as writer:
            writer.commit({"readings": readings(10, seq=next(seqs))})
        return check_tables(*arguments, **options)

    monkeypatch.setattr("lake.damage.log_checks.check_tables", looked_late)
    assert _found(here) == {}
    list_data_files(_root(here) / "tables/other")[0].unlink()
    assert len(_found(here)) == 1


def test_delta_version_with_a_different_file_list_is_found(here: lake.Lake) -> None:
    commit = _root(here) / "tables/other/_delta_log" / f"{2:020d}.json"
    lines = [line for line in commit.read_text().splitlines() if '"add"' not in line]
    commit.write_text("\n".join(lines))
    examination = here._commits.examine(patience_s=0)

    (finding,) = examination.findings
    problem = examination.damage["tables/other/_delta_log"]  # `lake repair` and `status` show this.
    assert re.fullmatch(r"lacks 1 file that the transaction log has \(\S+\.parquet\) in version 2", problem)
    assert (finding.subject, finding.evidence) == ("other log", f"the Delta log of other {problem}")


def test_missing_and_truncated_data_files_are_found(here: lake.Lake) -> None:
    _data_file(here).unlink()
    cut = _data_file(here, "other")
    cut.write_bytes(cut.read_bytes()[:-1])
    prepared = here._commits.prepare({"readings": readings(10, seq=3)})
    here._commits.commit(prepared)
    waiting = prepared.decision.changes["readings"].adds[0].path
    (_root(here) / "tables/readings" / waiting).unlink()
    examination = here._commits.examine(patience_s=0)
    evidence = [each.evidence for each in examination.findings if each.check == "files"]
    assert f"1 live file of readings missing: {waiting}" in evidence
    assert any(text.startswith("1 live file of readings missing:") and waiting not in text for text in evidence)
    size = cut.stat().st_size
    assert f"1 live file of other with the wrong size: {cut.name} ({size} bytes, not {size + 1})" in evidence


def test_corrupt_file_of_the_right_size_is_found_only_by_deep_check(here: lake.Lake) -> None:
    path = _data_file(here)
    content = bytearray(path.read_bytes())
    middle = len(content) // 3
    content[middle : middle + 40] = bytes(40)
    path.write_bytes(bytes(content))
    assert _found(here) == {}
    assert path.name in _found(here, deep=True)["files readings content"]


def test_missing_and_damaged_job_states_are_found(here: lake.Lake) -> None:
    (path,) = (_root(here) / "states").iterdir()
    content = path.read_bytes()
    name = f"states/{path.name}"
    path.write_bytes(content[:-1])
    assert _found(here) == {
        f"states j/0 {name}": f"{name}, the state of j/0 at transaction 6, has {len(content) - 1} bytes, "
        f"not {len(content)}"
    }
    path.write_bytes(b"S" + content[1:])
    assert _found(here) == {}
    assert _found(here, deep=True)[f"states j/0 {name}"].endswith("has the wrong checksum")
    path.unlink()
    assert _found(here)[f"states j/0 {name}"].endswith("is missing")


def test_files_of_an_aborted_transaction_are_deleted(here: lake.Lake) -> None:
    """A crash between the abort and the deletion leaves such files."""
    prepared = here._commits.prepare({"readings": readings(10, seq=3)}, [_link(6)])
    assert here._commits.coordinator.give_up(prepared.decision.staging)
    evidence = _found(here)["staged given up"]
    assert evidence.startswith("2 files of aborted or expired transactions: states/")
    assert _mended(here) == ["staged given up"]
    assert not list(_root(here).rglob(f"{prepared.decision.staging}*"))


def test_stale_staged_transaction_is_aborted_and_deleted_but_a_recent_one_is_kept(here: lake.Lake) -> None:
    young = here._commits.prepare({"readings": readings(10, seq=3)})
    old = here._commits.prepare({"readings": readings(10, seq=4)})
    for path in _root(here).rglob(f"{old.decision.staging}*"):
        _older(path, STALE_STAGING_S + 60)
    assert _found(here)["staged undecided"].startswith(f"1 file of 1 transaction staged more than {STALE_STAGING_S} s")
    assert _mended(here) == ["staged undecided"]
    assert list(_root(here).rglob(f"{young.decision.staging}*"))
    assert not list(_root(here).rglob(f"{old.decision.staging}*"))
    with pytest.raises(Exception, match="aborted"):
        here._commits.commit(old)
    assert here._commits.commit(young)


def test_only_old_temporary_files_are_deleted(here: lake.Lake) -> None:
    old = [
        _root(here) / paths.STAGING / ("1" * 32),
        _root(here) / "tables/other/_delta_log" / "00000000000000000001.json#1",
    ]
    young = _root(here) / paths.STAGING / ("0" * 32)
    for path in (young, *old):
        path.write_text("{")
    for path in old:
        _older(path, LEFTOVER_S + 60)
    assert _found(here)["temporary files"].startswith(f"2 temporary files older than {LEFTOVER_S:.0f} s: tables/other/")
    assert _mended(here) == ["temporary files"]
    assert (young.exists(), [path.exists() for path in old]) == (True, [False, False])


def test_doctor_command_exits_1_for_a_problem_and_0_after_repair(
    here: lake.Lake, capsys: pytest.CaptureFixture[str]
) -> None:
    from tests.component.lake.cli.test_commands import _run

    assert _run("doctor", "--dir", here.location) == 0
    assert capsys.readouterr().out == "all is well: 2 tables with 4 files at transaction 6\n"
    prepared = here._commits.prepare({"readings": readings(10, seq=3)})
    here._commits.coordinator.give_up(prepared.decision.staging)
    assert _run("doctor", "--dir", here.location) == 1
    out = capsys.readouterr().out
    assert out.startswith("WRONG  staged    1 file of aborted or expired transactions")
    assert "-> `edgewater lake doctor --repair` deletes them" in out
    assert out.endswith("1 problem in 2 tables with 4 files at transaction 6\n")
    assert _run("doctor", "--dir", here.location, "--json") == 1
    (line,) = capsys.readouterr().out.splitlines()
    assert {**json.loads(line), "evidence": "", "mend": ""} == {
        "check": "staged", "subject": "given up", "evidence": "", "mend": "", "mended": False,
    }  # fmt: skip
    assert _run("doctor", "--dir", here.location, "--repair") == 0
    assert capsys.readouterr().out.startswith("repaired  staged    1 file ")
