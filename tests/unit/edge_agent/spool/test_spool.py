"""The spool keeps accepted batches in order until they are acknowledged, and replaces lost ones with gap records."""

import dataclasses
import shutil
import sqlite3
from pathlib import Path

import pytest

from edge_agent.spool.spool import NewBatch, Spool, SpoolSettings, read_ledger
from edge_agent.spool_file import FILE_NAME, LOCK_NAME, VERSION
from edgewater import limits
from edgewater.errors import EdgewaterError, RejectError, RetryError, StopError
from edgewater.protocol import wire
from edgewater.protocol.names import epoch_created_s
from edgewater.protocol.wire import GapReason, Kind, SkippedBatch
from edgewater.system.clock import ManualClock
from tests.support.data.spooled import DEVICE, append_batches, batch, body, open_spool, value_of

MANY = 1000


def messages(spool: Spool, epoch: int, seq: int = 1) -> list[tuple[int, int, bytes]]:
    """Return (first seq, last seq, message) for everything that the spool would send of `epoch` from `seq` on."""
    return [(held.seq_first, held.seq_last, held.message) for held in spool.read(epoch, seq, 1 << 30, MANY)]


def values(spool: Spool, epoch: int) -> dict[int, float]:
    """Return the value of each readable batch of `epoch`, by seq."""
    return {
        first: value_of(message)
        for first, _, message in messages(spool, epoch)
        if wire.parse_message_header(message).kind is Kind.BATCH
    }


def skips(spool: Spool, epoch: int) -> list[tuple[GapReason, list[SkippedBatch]]]:
    """Return the reason and the listed batches of each gap record of `epoch`."""
    found = []
    for _, _, message in messages(spool, epoch):
        header, rest = wire.decode_header(message)
        if header.kind is Kind.SKIP:
            found.append((header.reason, wire.decode_skipped(header, rest)))
    return found


def damage(directory: Path, sql: str) -> None:
    """Corrupt a closed spool by modifying its database directly."""
    with sqlite3.connect(directory / FILE_NAME) as database:
        database.execute(sql)
    database.close()


class TestAppend:
    def test_batches_of_one_priority_get_consecutive_seqs_from_one(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path)
        places = append_batches(spool, batch(1.0), batch(2.0)) + append_batches(spool, batch(3.0))
        assert [place.seq for place in places] == [1, 2, 3]
        (epoch,) = {place.epoch for place in places}
        assert values(spool, epoch) == {1: 1.0, 2: 2.0, 3: 3.0}
        spool.close()

    def test_message_header_has_device_position_stream_and_function(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path)
        new = NewBatch("alarms", 2, body([1.0, 2.0]), "siren", b"12345678", 0)
        (place,) = append_batches(spool, new)
        ((_, _, message),) = messages(spool, place.epoch)
        header = wire.parse_message_header(message)
        assert (header.device, header.epoch, header.seq_first) == (DEVICE, place.epoch, 1)
        assert (header.stream, header.rows, header.function) == ("alarms", 2, "siren")
        assert header.function_version == b"12345678"
        spool.close()

    def test_each_priority_gets_its_own_session_on_first_use(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path)
        assert spool.list_sessions() == []
        low, high = append_batches(spool, batch(1.0, priority=3), batch(2.0, priority=0))
        assert low.epoch != high.epoch
        assert (low.seq, high.seq) == (1, 1)
        assert [(found.epoch, found.priority) for found in spool.list_sessions()] == [(low.epoch, 3), (high.epoch, 0)]
        assert epoch_created_s(high.epoch) > epoch_created_s(low.epoch)
        spool.close()

    @pytest.mark.parametrize("wrong", [batch(priority=4), batch(stream="no name"), batch(priority=-1)])
    def test_invalid_batch_is_rejected_without_leaving_a_gap(self, tmp_path: Path, wrong: NewBatch) -> None:
        spool = open_spool(tmp_path)
        first, refused, second = spool.append([batch(1.0), wrong, batch(2.0)])
        assert isinstance(refused, RejectError)
        assert not isinstance(first, EdgewaterError)
        assert not isinstance(second, EdgewaterError)
        assert (first.seq, second.seq) == (1, 2)
        spool.close()

    def test_oversized_batch_is_rejected_with_the_limit(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path, settings=SpoolSettings(compress=False))
        (refused,) = spool.append([batch(pad=limits.BATCH_BYTES_MAX)])
        assert isinstance(refused, RejectError)
        assert str(limits.BATCH_BYTES_MAX) in str(refused)
        assert spool.list_sessions() == []
        spool.close()

    def test_full_disk_rejects_the_whole_append_and_consumes_no_seqs(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path, settings=SpoolSettings(compress=False))
        append_batches(spool, batch(1.0))
        (pages,) = spool._execute("PRAGMA page_count").fetchone()
        spool._execute(f"PRAGMA max_page_count = {pages + 4}")
        with pytest.raises(RetryError, match="free space"):
            spool.append([batch(2.0, pad=100_000), batch(3.0)])
        assert spool.counts.accepted_batches == 1
        spool._execute("PRAGMA max_page_count = 1000000")
        (place,) = append_batches(spool, batch(4.0))
        assert place.seq == 2
        assert values(spool, place.epoch) == {1: 1.0, 2: 4.0}
        spool.close()

    def test_trim_works_on_a_full_disk_and_frees_space(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path, settings=SpoolSettings(compress=False))
        (place,) = append_batches(spool, batch(1.0, pad=100_000))
        (pages,) = spool._execute("PRAGMA page_count").fetchone()
        spool._execute(f"PRAGMA max_page_count = {pages}")
        with pytest.raises(RetryError):
            spool.append([batch(2.0, pad=50_000)])
        spool.trim(place.epoch, 1)
        assert append_batches(spool, batch(2.0, pad=50_000))[0].seq == 2
        spool.close()


class TestReopen:
    def test_reopened_spool_appends_to_a_new_session(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path)
        (old,) = append_batches(spool, batch(1.0))
        spool.close()
        spool = open_spool(tmp_path, first_random=1)
        (new,) = append_batches(spool, batch(2.0))
        assert (new.seq, new.epoch > old.epoch) == (1, True)
        assert [(found.epoch, found.own) for found in spool.list_sessions()] == [(old.epoch, False), (new.epoch, True)]
        assert values(spool, old.epoch) == {1: 1.0}
        spool.close()

    def test_epochs_increase_even_if_the_clock_goes_back(self, tmp_path: Path) -> None:
        clock = ManualClock()
        created = []
        for _ in range(3):
            spool = open_spool(tmp_path, clock=clock)
            created.append(epoch_created_s(append_batches(spool, batch())[0].epoch))
            spool.close()
            clock.jump(-365 * 86_400)
        assert created == sorted(set(created))

    def test_epochs_increase_after_all_sessions_were_deleted(self, tmp_path: Path) -> None:
        clock = ManualClock()
        spool = open_spool(tmp_path, clock=clock)
        (first,) = append_batches(spool, batch())
        spool.trim(first.epoch, 1)
        spool.close()
        clock.jump(-1000)
        spool = open_spool(tmp_path, clock=clock)
        spool.delete_session(first.epoch)
        assert epoch_created_s(append_batches(spool, batch())[0].epoch) > epoch_created_s(first.epoch)
        spool.close()

    def test_spool_and_its_copy_use_different_epochs(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path / "a")
        append_batches(spool, batch(1.0))
        spool.close()
        shutil.copytree(tmp_path / "a", tmp_path / "b")
        one, two = open_spool(tmp_path / "a", first_random=10), open_spool(tmp_path / "b", first_random=20)
        assert append_batches(one, batch(2.0))[0].epoch != append_batches(two, batch(3.0))[0].epoch
        one.close()
        two.close()

    def test_acknowledged_seq_survives_a_restart(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path)
        (place, *_) = append_batches(spool, batch(1.0), batch(2.0), batch(3.0))
        spool.trim(place.epoch, 2)
        spool.close()
        spool = open_spool(tmp_path)
        (epoch,) = spool.list_sessions()
        assert (epoch.acknowledged, epoch.last_seq, epoch.own) == (2, 3, False)
        assert values(spool, place.epoch) == {3: 3.0}
        assert (spool.batches, spool.drained) == (1, False)
        spool.close()

    def test_drained_session_is_kept_until_it_is_deleted(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path)
        (place,) = append_batches(spool, batch())
        with pytest.raises(RejectError, match="not to be forgotten"):
            spool.delete_session(place.epoch)
        spool.trim(place.epoch, 1)
        with pytest.raises(RejectError, match="this opening"):
            spool.delete_session(place.epoch)
        spool.close()
        spool = open_spool(tmp_path)
        assert [(found.acknowledged, found.last_seq) for found in spool.list_sessions()] == [(1, 1)]
        spool.delete_session(place.epoch)
        assert spool.list_sessions() == []
        spool.close()
        assert open_spool(tmp_path).list_sessions() == []


class TestNewEpochs:
    def test_renumbering_gives_a_current_epoch_and_preserves_order_and_gaps(self, tmp_path: Path) -> None:
        clock = ManualClock()
        settings = SpoolSettings(compress=False, ledger=True, bytes_max=6000, policy="drop-oldest")
        spool = open_spool(tmp_path, clock=clock, settings=settings)
        old = append_batches(spool, *(batch(float(seq), pad=1000) for seq in range(1, 7)))[0].epoch
        assert skips(spool, old)
        spool._execute("UPDATE messages SET crc32 = 1 WHERE seq_first = 4")
        before = spool.bytes
        clock.jump(1e7)
        spool.rewriter.renumber_sessions([old], {"clock:x": "1"})
        (new,) = spool.list_sessions()
        assert (new.own, new.last_seq, spool.bytes) == (True, 6, before)
        assert epoch_created_s(new.epoch) == clock.time_us() // 1_000_000
        assert append_batches(spool, batch(7.0))[0].seq == 7
        spool.close()
        spool = open_spool(tmp_path, clock=clock, settings=settings)
        assert [epoch.epoch for epoch in spool.list_sessions()] == [new.epoch]
        assert values(spool, new.epoch) == {3: 3.0, 5: 5.0, 6: 6.0, 7: 7.0}
        assert [reason for reason, _ in skips(spool, new.epoch)] == [GapReason.DROPPED, GapReason.DAMAGED]
        assert [wire.parse_message_header(message).epoch for message in read_ledger(tmp_path)] == [new.epoch] * 7
        assert spool.properties("clock:") == {"clock:x": "1"}
        spool.close()

    def test_renumbering_too_many_bytes_fails_and_changes_nothing(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """Rewriting a large spool on an SD card would block the agent for minutes."""
        monkeypatch.setattr("edge_agent.spool.batch_rewriting.RENUMBER_BYTES_MAX", 100)
        spool = open_spool(tmp_path)
        (place,) = append_batches(spool, batch(1.0))
        with pytest.raises(RetryError, match="at most 100 at once"):
            spool.rewriter.renumber_sessions([place.epoch], {"clock:x": "1"})
        assert (values(spool, place.epoch), spool.properties("clock:")) == ({1: 1.0}, {})
        spool.close()

    def test_ended_session_gets_no_more_batches_and_can_be_deleted_once_drained(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path)
        (first,) = append_batches(spool, batch(1.0))
        spool.end_session(first.epoch)
        (second,) = append_batches(spool, batch(2.0))
        assert (second.epoch > first.epoch, second.seq) == (True, 1)
        spool.trim(first.epoch, 1)
        spool.delete_session(first.epoch)
        assert [epoch.epoch for epoch in spool.list_sessions()] == [second.epoch]
        spool.close()


class TestTrim:
    def test_trim_deletes_256_messages_per_call_and_reports_whether_more_remain(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path)
        (place, *_) = append_batches(spool, *(batch(float(i)) for i in range(600)))
        more = [spool.trim(place.epoch, 599), spool.trim(place.epoch, 599), spool.trim(place.epoch, 599)]
        assert more == [True, True, False]
        assert values(spool, place.epoch) == {600: 599.0}
        assert spool.counts.trimmed_batches == 599
        spool.close()

    def test_acknowledged_seq_never_decreases_or_exceeds_the_last_seq(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path)
        (place, *_) = append_batches(spool, batch(1.0), batch(2.0), batch(3.0))
        spool.trim(place.epoch, 2)
        spool.trim(place.epoch, 1)
        assert spool.list_sessions()[0].acknowledged == 2
        spool.trim(place.epoch, 1000)
        assert (spool.list_sessions()[0].acknowledged, spool.drained, spool.bytes) == (3, True, 0)
        assert append_batches(spool, batch(4.0))[0].seq == 4
        spool.close()

    def test_file_does_not_grow_under_steady_traffic(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path, settings=SpoolSettings(compress=False))
        sizes = []
        for _ in range(10):
            (place, *_) = append_batches(spool, *(batch(pad=10_000) for _ in range(20)))
            spool.trim(place.epoch, 1 << 40)
            spool._execute("PRAGMA wal_checkpoint")
            sizes.append((tmp_path / FILE_NAME).stat().st_size)
        assert sizes[-1] <= sizes[1] * 1.1
        spool.close()


class TestOverflow:
    @staticmethod
    def small(tmp_path: Path, policy: str) -> Spool:
        """Open a spool that holds about ten batches of 1,000 bytes."""
        settings = SpoolSettings(bytes_max=13_500, policy=policy, compress=False)
        return open_spool(tmp_path, settings=settings)

    def test_reject_policy_drops_nothing_and_accepts_again_after_a_trim(self, tmp_path: Path) -> None:
        spool = self.small(tmp_path, "reject")
        answers = spool.append([batch(float(i), pad=1000) for i in range(15)])
        refused = [answer for answer in answers if isinstance(answer, RetryError)]
        assert len(refused) == 5
        assert "13500" in str(refused[0])
        epoch = spool.list_sessions()[0].epoch
        assert len(values(spool, epoch)) == 10
        spool.trim(epoch, 1)
        assert append_batches(spool, batch(99.0, pad=1000))[0].seq == 11
        assert spool.counts.dropped_batches == 0
        spool.close()

    def test_blocked_batch_holds_back_only_later_batches_of_its_function_and_priority(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path, settings=SpoolSettings(compress=False, bytes_max=4000))
        append_batches(spool, batch(0.0, pad=2500))
        others = dataclasses.replace(batch(3.0), function="level")
        answers = spool.append([batch(1.0, pad=2500), batch(2.0), others, batch(4.0, priority=0)])
        assert [isinstance(answer, RetryError) for answer in answers] == [True, True, False, False]
        spool.close()

    def test_drop_oldest_drops_the_minimum_and_writes_a_gap_record(self, tmp_path: Path) -> None:
        spool = self.small(tmp_path, "drop-oldest")
        places = append_batches(spool, *(batch(float(i), pad=1000, rows=1) for i in range(15)))
        epoch = places[0].epoch
        held = values(spool, epoch)
        assert set(held) == set(range(16 - len(held), 16))
        ((reason, listed),) = skips(spool, epoch)
        assert reason is GapReason.DROPPED
        assert listed == [SkippedBatch(seq, "readings", 1) for seq in range(1, 16 - len(held))]
        assert (spool.counts.dropped_batches, spool.counts.dropped_rows) == (len(listed), len(listed))
        assert spool.bytes <= 13_500
        spool.close()

    def test_batches_in_flight_are_not_dropped(self, tmp_path: Path) -> None:
        spool = self.small(tmp_path, "drop-oldest")
        (place, *_) = append_batches(spool, *(batch(float(i), pad=1000) for i in range(10)))
        spool.protect_in_flight({place.epoch: 4})
        append_batches(spool, batch(10.0, pad=1000), batch(11.0, pad=1000))
        assert {1, 2, 3, 4} < set(values(spool, place.epoch))
        assert [item.seq for item in skips(spool, place.epoch)[0][1]] == [5, 6]
        spool.close()

    def test_drop_lowest_priority_never_drops_a_higher_priority(self, tmp_path: Path) -> None:
        spool = self.small(tmp_path, "drop-lowest-priority")
        (low, *_) = append_batches(spool, *(batch(float(i), pad=1000, priority=3) for i in range(5)))
        (high, *_) = append_batches(spool, *(batch(float(i), pad=1000, priority=0) for i in range(8)))
        assert len(values(spool, high.epoch)) == 8
        assert set(values(spool, low.epoch)) == {4, 5}
        append_batches(spool, *(batch(float(i), pad=1000, priority=0) for i in range(2)))
        assert values(spool, low.epoch) == {}
        (refused,) = spool.append([batch(pad=1000, priority=2)])
        assert isinstance(refused, RetryError)
        spool.close()

    @pytest.mark.parametrize("pad", [4000, 1900])
    def test_nothing_is_dropped_if_the_batch_still_would_not_fit(self, tmp_path: Path, pad: int) -> None:
        spool = open_spool(
            tmp_path, settings=SpoolSettings(compress=False, bytes_max=10_000, policy="drop-lowest-priority")
        )
        append_batches(spool, batch(0.0, priority=0, pad=7500))
        append_batches(spool, *(batch(float(seq), priority=2) for seq in range(5)))
        written = Path(f"{spool._file.path}-wal")
        before = spool.bytes, written.stat().st_size
        (answer,) = spool.append([batch(9.0, priority=2, pad=pad)])
        assert isinstance(answer, RetryError)
        assert (spool.batches, spool.counts.dropped_rows) == (6, 0)
        assert (spool.bytes, written.stat().st_size) == before, "it is tried again four times a second"
        spool.close()

    def test_gap_records_are_compacted_under_continuous_overflow(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path, settings=SpoolSettings(bytes_max=9000, policy="drop-oldest", compress=False))
        streams = [f"s{number}" for number in range(300)]
        for number in range(1200):
            append_batches(spool, batch(stream=streams[number % 300], pad=300))
        epoch = spool.list_sessions()[0].epoch
        assert spool.bytes <= 9000
        covered = [seq for first, last, _ in messages(spool, epoch) for seq in range(first, last + 1)]
        assert covered == list(range(1, 1201))
        assert len(values(spool, epoch)) >= 10
        spool.close()


class TestDamage:
    def test_corrupt_batch_becomes_a_gap_record_with_its_row_count(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path)
        (place, *_) = append_batches(spool, batch(1.0), batch(2.0, rows=7), batch(3.0))
        spool.close()
        damage(tmp_path, "UPDATE messages SET message = zeroblob(40) WHERE seq_first = 2")
        spool = open_spool(tmp_path)
        assert values(spool, place.epoch) == {1: 1.0, 3: 3.0}
        assert skips(spool, place.epoch) == [(GapReason.DAMAGED, [SkippedBatch(2, "readings", 7)])]
        assert (spool.counts.damaged_batches, spool.counts.damaged_rows) == (1, 7)
        spool.close()
        spool = open_spool(tmp_path)
        assert skips(spool, place.epoch) == [(GapReason.DAMAGED, [SkippedBatch(2, "readings", 7)])]
        assert spool.counts.damaged_batches == 0
        spool.close()

    @pytest.mark.parametrize(("lost", "gap"), [("seq_first IN (2, 3)", (2, 3)), ("seq_first = 1", (1, 1))])
    def test_missing_rows_become_a_gap_record(self, tmp_path: Path, lost: str, gap: tuple[int, int]) -> None:
        spool = open_spool(tmp_path)
        (place, *_) = append_batches(spool, *(batch(float(i)) for i in range(5)))
        spool.close()
        damage(tmp_path, f"DELETE FROM messages WHERE {lost}")
        spool = open_spool(tmp_path)
        found = messages(spool, place.epoch)
        assert gap in [(first, last) for first, last, _ in found]
        assert [seq for first, last, _ in found for seq in range(first, last + 1)] == [1, 2, 3, 4, 5]
        assert skips(spool, place.epoch) == [(GapReason.DAMAGED, [])]
        spool.close()

    def test_row_with_a_corrupt_epoch_becomes_a_gap_in_its_session(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path)
        epoch = append_batches(spool, *(batch(float(n), rows=7) for n in range(3)))[0].epoch
        spool.close()
        damage(tmp_path, "UPDATE messages SET epoch = 'x' WHERE seq_first = 2")
        spool = open_spool(tmp_path, first_random=9)
        assert [each.epoch for each in spool.list_sessions()] == [epoch]
        assert [held.rows for held in spool.read(epoch, 1, 1 << 20, 10)] == [7, 0, 7]
        assert spool.counts.damaged_batches == 1
        spool.close()

    def test_non_numeric_epoch_in_the_session_table_raises_stop_error(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path)
        append_batches(spool, batch(1.0))
        spool.close()
        damage(tmp_path, "UPDATE epochs SET watermark = 'x'")
        with pytest.raises(StopError, match="an epoch is not a number"):
            open_spool(tmp_path)

    def test_corrupt_gap_record_is_rewritten_without_its_list(self, tmp_path: Path) -> None:
        spool = TestOverflow.small(tmp_path, "drop-oldest")
        (place, *_) = append_batches(spool, *(batch(float(i), pad=1000) for i in range(15)))
        ((_, listed),) = skips(spool, place.epoch)
        spool.close()
        damage(tmp_path, "UPDATE messages SET crc32 = crc32 + 1 WHERE kind = 2")
        spool = open_spool(tmp_path)
        first, last, _ = messages(spool, place.epoch)[0]
        assert (first, last) == (1, len(listed))
        assert skips(spool, place.epoch) == [(GapReason.DAMAGED, [])]
        spool.close()

    def test_corrupt_database_raises_stop_error_with_recovery_advice(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path, settings=SpoolSettings(compress=False))
        append_batches(spool, *(batch(pad=3000) for _ in range(50)))
        spool.close()
        data = bytearray((tmp_path / FILE_NAME).read_bytes())
        data[4096:] = b"\xff" * (len(data) - 4096)
        (tmp_path / FILE_NAME).write_bytes(data)
        with pytest.raises(StopError, match="recover"):
            open_spool(tmp_path)


class TestRead:
    def test_read_respects_byte_and_count_limits_but_returns_at_least_one_message(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path, settings=SpoolSettings(compress=False))
        (place, *_) = append_batches(spool, *(batch(float(i), pad=1000) for i in range(10)))
        size = place.bytes
        assert [held.seq_first for held in spool.read(place.epoch, 3, 3 * size, MANY)] == [3, 4, 5]
        assert [held.seq_first for held in spool.read(place.epoch, 3, 1, MANY)] == [3]
        assert [held.seq_first for held in spool.read(place.epoch, 9, 1 << 20, 1)] == [9]
        assert spool.read(place.epoch, 11, 1 << 20, MANY) == []
        spool.close()

    def test_read_from_inside_a_gap_record_returns_the_whole_record(self, tmp_path: Path) -> None:
        """A record may be merged after a part of it was sent. Deduplication then accepts only the new part."""
        spool = TestOverflow.small(tmp_path, "drop-oldest")
        (place, *_) = append_batches(spool, *(batch(float(i), pad=1000) for i in range(15)))
        ((_, listed),) = skips(spool, place.epoch)
        held = spool.read(place.epoch, len(listed) - 1, 1 << 20, 1)
        assert (held[0].seq_first, held[0].seq_last) == (1, len(listed))
        spool.close()


class TestFile:
    def test_second_open_fails_until_the_first_is_closed(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path)
        with pytest.raises(StopError, match="in use by another process"):
            open_spool(tmp_path)
        spool.close()
        open_spool(tmp_path).close()

    def test_spool_of_a_newer_version_is_rejected_and_left_unchanged(self, tmp_path: Path) -> None:
        open_spool(tmp_path).close()
        damage(tmp_path, f"PRAGMA user_version = {VERSION + 1}")
        before = (tmp_path / FILE_NAME).read_bytes()
        with pytest.raises(StopError, match=f"version {VERSION + 1}, but this agent supports {VERSION}"):
            open_spool(tmp_path)
        assert (tmp_path / FILE_NAME).read_bytes() == before

    def test_file_that_is_not_sqlite_is_rejected(self, tmp_path: Path) -> None:
        (tmp_path / FILE_NAME).write_bytes(b"not a database, but long enough to look at")
        with pytest.raises(StopError, match="not an SQLite file"):
            open_spool(tmp_path)
        (tmp_path / FILE_NAME).unlink()
        open_spool(tmp_path).close()

    def test_database_of_another_program_is_rejected(self, tmp_path: Path) -> None:
        damage(tmp_path, "CREATE TABLE notes (text)")
        with pytest.raises(StopError, match="another program's"):
            open_spool(tmp_path)

    def test_spool_of_another_device_is_rejected_with_its_owner(self, tmp_path: Path) -> None:
        open_spool(tmp_path).close()
        with pytest.raises(StopError, match=f"belongs to device '{DEVICE}'"):
            open_spool(tmp_path, device="other")

    def test_folder_that_cannot_be_created_raises_stop_error(self, tmp_path: Path) -> None:
        (tmp_path / "file").write_text("")
        with pytest.raises(StopError, match="cannot be used"):
            open_spool(tmp_path / "file" / "spool")

    def test_lock_is_a_separate_file(self, tmp_path: Path) -> None:
        """Closing any descriptor of the database file would release SQLite's own locks."""
        open_spool(tmp_path).close()
        assert {LOCK_NAME, FILE_NAME} <= {path.name for path in tmp_path.iterdir()}

    def test_spool_uses_wal_with_full_sync(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path)
        assert spool._execute("PRAGMA journal_mode").fetchone() == ("wal",)
        assert spool._execute("PRAGMA synchronous").fetchone() == (2,)
        spool.close()


class TestLedger:
    def test_ledger_keeps_trimmed_batches_and_is_readable_while_the_spool_is_open(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path, settings=SpoolSettings(ledger=True))
        (place, *_) = append_batches(spool, batch(1.0), batch(2.0))
        sent = [message for _, _, message in messages(spool, place.epoch)]
        spool.trim(place.epoch, 2)
        assert list(read_ledger(tmp_path)) == sent
        spool.close()
        assert list(read_ledger(tmp_path / FILE_NAME)) == sent

    def test_ledger_is_empty_by_default(self, tmp_path: Path) -> None:
        spool = open_spool(tmp_path)
        append_batches(spool, batch())
        spool.close()
        assert list(read_ledger(tmp_path)) == []

    def test_read_ledger_of_a_missing_spool_fails_and_creates_no_file(self, tmp_path: Path) -> None:
        with pytest.raises(StopError, match="no spool at"):
            list(read_ledger(tmp_path))
        assert list(tmp_path.iterdir()) == []


def test_batch_followers_and_properties_are_appended_atomically(tmp_path: Path) -> None:
    spool = open_spool(tmp_path, settings=SpoolSettings(bytes_max=8_000, compress=False))
    unit = dataclasses.replace(batch(1.0), followers=(batch(2.0), batch(3.0)), properties={"replay:a": "1"})
    (place,) = append_batches(spool, unit)
    assert (place.seq, spool.batches, spool.counts.accepted_batches) == (3, 3, 3)
    held = spool.read(place.epoch, 1, 1 << 20, 10)
    assert [value_of(each.message) for each in held] == [1.0, 2.0, 3.0]
    large = dataclasses.replace(batch(4.0), followers=(batch(5.0, pad=7_900),), properties={"replay:a": "2"})
    (refused,) = spool.append([dataclasses.replace(large, followers=(*large.followers, batch(6.0)))])
    assert isinstance(refused, EdgewaterError)
    assert (spool.batches, spool.properties("replay:")) == (3, {"replay:a": "1"})
    append_batches(spool, dataclasses.replace(batch(7.0), properties={"replay:a": None, "replay:b": "3"}))
    spool.close()
    spool = open_spool(tmp_path)
    assert spool.properties("replay:") == {"replay:b": "3"}
    assert spool.properties("") == {"replay:b": "3"}
    spool.write_properties({"replay:b": "4"})
    with pytest.raises(RejectError, match="the spool's own"):
        spool.write_properties({"device": "other"})
    assert spool.properties("replay:") == {"replay:b": "4"}
    spool.close()
