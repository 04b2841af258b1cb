"""Tests of which staged files can be deleted."""

from pathlib import Path

import pytest

from edgewater.errors import RetryError
from edgewater.system.clock import ManualClock
from lake.stores import paths
from lake.transaction_log.coordinator import Coordinator
from lake.transaction_log.file_liveness import FileClassifier, FileState, may_be_decided
from lake.transaction_log.log_state import LakeParameters
from lake.transaction_log.records import Blob, Decision, JobState, Outbox, StoredPositionUpdate
from tests.support.data.lake_log import AT_US, FaultyStorage, HandmadeLog, decision, lease, make_staging_id, open_log


def _data(name: str, base: int = 0, table: str = "t") -> str:
    return paths.data_path(table, make_staging_id(name, base), 0)


def _fate(handmade: HandmadeLog, path: str) -> FileState:
    return FileClassifier(handmade.state).classify(path)


def _file(name: str, base: int = 0) -> str:
    return _data(name, base).rpartition("/")[2]


def test_file_of_an_open_staging_id_is_kept() -> None:
    handmade = HandmadeLog()
    assert may_be_decided(handmade.state, make_staging_id("a"))
    assert _fate(handmade, _data("a")) is FileState.OPEN


def test_only_files_of_the_aborted_id_are_deletable() -> None:
    handmade = HandmadeLog()
    assert handmade.abort("a") is None
    assert not may_be_decided(handmade.state, make_staging_id("a"))
    assert _fate(handmade, _data("a")) is FileState.GIVEN_UP
    assert _fate(handmade, paths.state_path(make_staging_id("a"), 3)) is FileState.GIVEN_UP
    assert _fate(handmade, _data("b")) is FileState.OPEN
    assert FileClassifier(handmade.state).is_orphan(_data("a"))


def test_committed_file_is_kept_despite_a_late_abort() -> None:
    handmade = HandmadeLog()
    handmade.apply_record(decision("a", adds=(_file("a"),)))
    assert handmade.abort("a") == "decided"
    assert not may_be_decided(handmade.state, make_staging_id("a"))
    assert _fate(handmade, _data("a")) is FileState.NEEDED
    assert not FileClassifier(handmade.state).is_deletable(_data("a"))


def test_removed_file_becomes_deletable_but_is_not_an_orphan() -> None:
    handmade = HandmadeLog(LakeParameters(snapshots_kept_s=10))
    handmade.apply_record(lease(0))
    handmade.apply_record(decision("a", adds=(_file("a"),)))
    handmade.publish(2)
    handmade.apply_record(decision("b", base=3, removes=(_file("a"),)))
    handmade.publish(4)
    handmade.at_us += 20_000_000
    handmade.apply_record(decision("c", base=5))
    assert _fate(handmade, _data("a")) is FileState.NEEDED
    handmade.publish(6)
    assert _fate(handmade, _data("a")) is FileState.UNNEEDED
    assert FileClassifier(handmade.state).is_deletable(_data("a"))
    assert not FileClassifier(handmade.state).is_orphan(_data("a"))


def test_unreferenced_file_of_an_expired_id_is_deletable_without_an_abort() -> None:
    handmade = HandmadeLog(LakeParameters(staging_expires_after=3, snapshots_kept_s=10))
    state = paths.state_path(make_staging_id("a"), 0)
    outbox = paths.state_path(make_staging_id("a"), 1)
    link = StoredPositionUpdate(
        "j", 0, 0, 7, "t", JobState(base=Blob(path=state, size=1)), outbox=Outbox(1, 1, Blob(path=outbox, size=1))
    )
    changes = decision("a", adds=(_file("a"), "other")).changes
    assert handmade.apply_record(Decision(make_staging_id("a"), changes, (link,))) is None
    assert handmade.apply_record(lease(0)) is None
    assert _fate(handmade, _data("b")) is FileState.OPEN, "the third record may still decide it"
    handmade.apply_record(decision("c", base=2))
    assert handmade.state.number == 3
    assert not may_be_decided(handmade.state, make_staging_id("b"))
    assert _fate(handmade, _data("b")) is FileState.UNNEEDED
    handmade.apply_record(decision("d", base=3))
    assert make_staging_id("a") not in handmade.state.decided, "forgotten"
    for path in (_data("a"), state, outbox):
        assert _fate(handmade, path) is FileState.NEEDED
    assert _fate(handmade, paths.state_path(make_staging_id("a"), 2)) is FileState.UNNEEDED
    handmade.apply_record(decision("e", base=4, removes=(_file("a"),)))
    assert _fate(handmade, _data("a")) is FileState.NEEDED, "older snapshots have it"
    handmade.at_us += 20_000_000
    handmade.apply_record(decision("f", base=5))
    handmade.publish(6)
    handmade.at_us += 20_000_000
    handmade.apply_record(decision("g", base=7))
    assert handmade.publish(8) is None
    assert _fate(handmade, _data("a")) is FileState.UNNEEDED
    assert FileClassifier(handmade.state).is_orphan(_data("a"))


@pytest.mark.parametrize("path", ["tables/t/x.parquet", "lake.json", _data("a") + "x", f"tables/{_file('a')}"])
def test_file_without_a_staging_id_is_foreign(path: str) -> None:
    handmade = HandmadeLog()
    handmade.abort("a")
    assert paths.parse_staging_id(path) is None
    assert _fate(handmade, path) is FileState.FOREIGN


def _coordinator(root: Path, storage: FaultyStorage | None = None) -> Coordinator:
    def no_table(name: str) -> object:
        raise AssertionError(name)

    return Coordinator(open_log(root, storage), no_table, ManualClock(AT_US), "h")  # type: ignore[arg-type]  # never called


def test_abort_is_recorded_idempotently_and_never_for_a_committed_id(tmp_path: Path) -> None:
    storage = FaultyStorage(tmp_path)
    one, two = _coordinator(tmp_path, storage), _coordinator(tmp_path)
    assert one.commit(decision("a", adds=("a",))) == 1
    assert not two.give_up(make_staging_id("a"))
    storage.lose_the_next_answer()
    with pytest.raises(RetryError):
        one.give_up(make_staging_id("b"))
    assert one.give_up(make_staging_id("b"))
    assert two.give_up(make_staging_id("b"))
    assert [reason for _, reason in two.records()] == [None, None]
    assert two.read_state(lambda log_state: log_state.aborted) == {make_staging_id("b"): 2}
