"""Batches are answered from the recent file, and outlast a kill of the agent."""

import errno
import os
import shutil
import sqlite3
from array import array
from dataclasses import replace

import pytest

from edge_agent.functions.api import child
from edge_agent.functions.rows.function_collector import FunctionCollector
from edge_agent.spool.recent_file import RecentFile, locate_recent_file
from edge_agent.spool.spool import NewBatch, SpoolSettings, read_ledger
from edge_agent.uplink import held_batches
from edge_agent.uplink.recent_recovery import count_recent_rows, store_recent_batches
from edge_agent.uplink.spool_writer import SubmittedBatch
from edgewater.protocol import wire
from edgewater.protocol.batch_to_rows import decode_rows
from tests.support.data.pictures import make_photo
from tests.support.data.spooled import batch, open_spool, value_of
from tests.support.fakes.sender_bench import Bench

INTERVAL_S = 10


class FillingFile(RecentFile):
    """A file that takes only half of each write while its folder `is_full`."""

    is_full = False

    def _write(self, data):
        super()._write(data[: len(data) // 2] if self.is_full else data)
        if self.is_full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


class FailingSync:
    """A database whose commits fail although they have reached the disk, where `image` shows them."""

    def __init__(self, database, image):
        self.database = database
        self.image = image

    def __getattr__(self, name):
        return getattr(self.database, name)

    def execute(self, statement, *parameters):
        if statement != "COMMIT":
            return self.database.execute(statement, *parameters)
        self.image.write_bytes(self.database.serialize())
        error = sqlite3.OperationalError("disk I/O error")
        error.sqlite_errorcode, error.sqlite_errorname = sqlite3.SQLITE_IOERR_FSYNC, "SQLITE_IOERR_FSYNC"
        raise error


class Device:
    """An agent's sender that can be killed and started again."""

    def __init__(self, folder):
        self.folder = folder
        self.bench = self.recent = None

    def start(self, boot="boot-1", **settings):
        self.kill()
        self.recent = FillingFile(self.folder / "recent", boot)
        spool_settings = SpoolSettings(compress=False, **settings)
        self.bench = Bench(self.folder / "spool", spool_settings, commit_interval_s=INTERVAL_S, recent=self.recent)
        self.sender, self.spool = self.bench.sender, self.bench.spool
        self.run()
        return self

    def kill(self):
        if self.bench is not None:
            self.recent.close()
            self.spool.close()

    def run(self, *batches, after_s=0.0, wait_s=0.0):
        self.bench.clock.advance(after_s)
        self.sender.run_once([SubmittedBatch(each.stream, each, wait_s) for each in batches])

    def measure(self, *values, **options):
        for value in values:
            self.run(batch(value), **options)

    def connect(self):
        self.connection = self.bench.complete_handshake()
        self.run()

    def acknowledge(self, seq):
        self.bench.acknowledge(self.connection, (self.spool.list_sessions()[0].epoch, seq))

    def list_sent(self):
        """Return the seq and the first value of each batch that was sent."""
        messages = [message for topic, message in self.bench.published if "/batch/" in topic]
        headers = [wire.parse_message_header(message) for message in messages]
        return [
            (header.seq_last, value_of(each)) for header, each in zip(headers, messages, strict=True) if header.rows
        ]

    def count_writes(self):
        return self.spool._file.database.total_changes

    def fill_disk(self):
        self.spool._execute("PRAGMA query_only = 1")

    def free_disk(self):
        self.spool._execute("PRAGMA query_only = 0")

    def list_batches(self):
        return list_batches(self.spool)

    def list_values(self):
        return [[row["value"] for row in rows] for rows in self.list_batches() if "value" in rows[0]]


def decode(message):
    header, content = wire.decode_header(message)
    return decode_rows(bytes(content), header.rows)


def list_batches(spool):
    sessions = spool.list_sessions()
    return [decode(each.message) for session in sessions for each in spool.read(session.epoch, 1, 1 << 30, 10_000)]


def collect(results, stream="events", function="tank"):
    """Return the batches of a function that hands over these results together."""
    collector = FunctionCollector(function, stream, 1000)
    parts = [part for result in results for part in collector.add(result, 1_700_000_000_000_000)]
    return [NewBatch(stream, part.rows, part.body, function) for part in (*parts, *collector.flush())]


@pytest.fixture
def device(tmp_path):
    device = Device(tmp_path)
    yield device.start()
    device.kill()


class TestHeldBatches:
    def test_batches_are_answered_at_once_and_merged_at_the_next_commit(self, device):
        device.measure(1, 2, 3, 4, after_s=1)
        assert (len(device.bench.answers), device.list_values(), device.sender.intake.held_rows) == (4, [[1]], 3)
        device.run(after_s=INTERVAL_S)
        assert (device.list_values(), device.recent.read()) == ([[1], [2, 3, 4]], [])

    def test_kill_loses_no_answered_row(self, device):
        device.measure(1, 2, 3)
        assert device.start().start().list_values() == [[1], [2, 3]]

    def test_kill_between_the_commit_and_the_files_replacement_doubles_nothing(self, device):
        device.measure(1, 2, 3)
        stale = device.recent.path.read_bytes()
        device.run(after_s=INTERVAL_S)
        device.kill()
        device.recent.path.write_bytes(stale)
        device.start().measure(4, 5)
        assert device.start().list_values() == [[1], [2, 3], [4], [5]]

    def test_torn_record_is_ignored(self, device):
        device.measure(1, 2, 3)
        os.truncate(device.recent.path, device.recent.size - 1)
        assert device.start().list_values() == [[1], [2]]

    def test_file_of_another_boot_is_ignored(self, device):
        device.measure(1, 2)
        assert device.start("boot-2").list_values() == [[1]]

    def test_file_of_a_copied_folder_is_ignored(self, device, tmp_path):
        device.measure(1, 2)
        folder = tmp_path / "spool"
        recent = locate_recent_file(folder, folder, "pump")
        recent.replace(device.recent.read())
        recent.close()
        copy = shutil.copytree(folder, tmp_path / "copy")
        assert [count_recent_rows(locate_recent_file(each, each, "pump")) for each in (folder, copy)] == [1, 0]

    def test_rows_wait_for_the_send_interval_unless_they_fill_a_batch(self, device):
        device.run(*[batch(rows=300)] * 3, wait_s=3600)
        device.run(after_s=600)
        assert device.list_values() == []
        assert not device.sender.idle
        device.run(batch(rows=300), wait_s=3600)
        assert [len(values) for values in device.list_values()] == [900]
        device.run(after_s=3000)
        assert [len(values) for values in device.list_values()] == [900, 300]

    @pytest.mark.parametrize(
        "results",
        [
            [{"a": 1}, {"a": 2.5, "b": "x"}, {"c": True}],
            [{"a": 1}, {"a": "text"}, {"a": 2**62 + 1}, {"a": 0.5}],
            [{"wave": array("d", [0.5, 1.5]), "raw": b"\0"}, {"wave": array("d", [2.5]), "raw": b"1"}],
            [{"a": 1}, child("door", {"a": 2}), {"b": 3}, child("gate", {"b": 4})],
        ],
        ids=["new columns", "changing types", "arrays", "children"],
    )
    def test_merging_gives_the_rows_of_a_function_that_waited(self, device, results):
        for result in results:
            device.run(*collect([result]), wait_s=5)
        device.run(after_s=5)
        assert device.list_batches() == [decode_rows(each.body, each.rows) for each in collect(results)]

    def test_versions_and_traces_are_not_merged(self, device):
        others = replace(batch(2), function_version=b"2" * 8), replace(batch(3), trace=b"t" * 24)
        device.run(batch(0), batch(1), *others)
        assert device.list_values() == [[0, 1], [2], [3]]

    def test_memory_is_bounded_and_the_order_is_kept(self, device):
        for value in range(60):
            device.run(batch(value, pad=100_000), wait_s=3600)
            assert device.recent.size <= held_batches.BYTES_MAX
        device.sender.intake.close()
        assert [value for values in device.list_values() for value in values] == list(range(60))

    def test_function_waits_while_the_disk_fails_and_its_rows_keep_their_order(self, device):
        device.fill_disk()
        device.measure(1, 2, 3)
        assert len(device.bench.answers) == 1
        assert "function tank waits" in device.sender.status.last_error
        device.free_disk()
        device.run(after_s=1)
        assert (device.list_values(), len(device.bench.answers)) == ([[1], [2], [3]], 3)

    def test_waiting_camera_neither_hastens_nor_delays_the_commits_of_readings(self, device):
        device.start(bytes_max=400_000)
        (photo,) = collect([{"photo": make_photo("gate", 0, 20_000)}], "photos", "camera")
        device.run(*[photo] * 23)
        device.measure(1, 2, 3, 4, 5, after_s=1)
        assert "function camera waits" in device.sender.status.last_error
        assert device.list_values() == []
        device.run(after_s=5)
        assert device.list_values() == [[1, 2, 3, 4, 5]]

    def test_rows_that_a_stop_cannot_store_are_reported_and_stay_for_the_next_start(self, device, caplog):
        device.measure(1, 2, 3)
        device.fill_disk()
        device.sender.intake.close()
        device.sender.intake.report_unstored_rows()
        assert device.sender.intake.lost_rows == 2
        assert "lost 2 rows that the spool could not store" in caplog.text
        assert device.start().list_values() == [[1], [2, 3]]

    def test_rows_that_a_commit_rejects_are_counted_and_reported(self, device):
        device.run(batch(rows=3, priority=9))
        assert (device.sender.intake.lost_rows, device.sender.intake.held_rows) == (3, 0)
        assert device.sender.status.last_error.startswith("lost 3 rows of function tank: priority 9")

    def test_full_run_folder_is_reported_until_the_file_has_all_rows_again(self, device):
        device.measure(1, 2)
        device.recent.is_full = True
        device.measure(3, 4, after_s=1)
        assert "a crash would lose the latest rows" in device.sender.status.last_error
        assert count_recent_rows(device.recent) == 1
        assert not list(device.recent.path.parent.glob("*.new"))
        device.recent.is_full = False
        device.measure(5, after_s=1)
        assert device.sender.status.last_error == ""
        assert device.start().list_values() == [[1], [2, 3, 4, 5]]

    def test_storing_a_file_twice_doubles_nothing(self, device):
        device.measure(1, 2, 3)
        device.kill()
        for _ in range(2):
            spool = open_spool(device.folder / "spool", settings=SpoolSettings(compress=False))
            store_recent_batches(spool, device.recent)
            assert [row["value"] for rows in list_batches(spool) for row in rows] == [1, 2, 3]
            spool.close()


class TestLiveBatches:
    @pytest.fixture
    def online(self, device):
        """A device whose first batch has gone through the disk, and is acknowledged."""
        device.connect()
        device.measure(1)
        device.acknowledge(1)
        return device

    def test_acknowledged_batches_are_sent_at_once_and_never_written(self, online):
        writes = online.count_writes()
        for seq in range(2, 30):
            online.measure(seq)
            assert online.list_sent()[-1] == (seq, seq)
            online.acknowledge(seq)
        assert online.count_writes() == writes
        assert (online.spool.counts.accepted_rows, online.spool.counts.trimmed_rows) == (29, 29)
        assert (online.spool.batches, online.spool.drained) == (0, True)

    def test_recent_file_stays_small(self, online):
        for seq in range(2, 40):
            online.run(batch(pad=40_000))
            online.acknowledge(seq)
            assert online.recent.path.stat().st_size < 400_000

    def test_unacknowledged_batches_return_unchanged_after_a_kill(self, online):
        online.measure(2, 3)
        online.acknowledge(3)
        online.measure(4, 5)
        sent = [message for topic, message in online.bench.published if "/batch/" in topic]
        assert count_recent_rows(online.recent) == 2

        (session,) = online.start().start().spool.list_sessions()
        assert [each.message for each in online.spool.read(session.epoch, 1, 1 << 20, 9)] == sent[3:]
        assert online.spool.counts.damaged_batches == 0

    def test_late_batches_are_saved_and_the_next_ones_are_merged(self, online):
        online.measure(2)
        online.acknowledge(2)
        online.measure(3)
        online.run(after_s=INTERVAL_S)
        online.measure(4, 5, after_s=1)
        assert online.list_sent()[-1] == (3, 3)
        online.run(after_s=INTERVAL_S)
        assert online.start("after a power cut").list_values() == [[3], [4, 5]]
        assert online.spool.counts.damaged_batches == 0

    def test_stop_saves_unacknowledged_batches(self, online):
        online.measure(2, 3)
        online.sender.intake.close()
        assert not online.recent.path.exists()
        assert online.start().list_values() == [[2], [3]]

    def test_session_is_closed_at_the_logs_seq_after_a_power_cut_and_is_not_recreated(self, online):
        online.measure(2, 3)
        stale = online.recent.path.read_bytes()
        online.start("after a power cut").connect()
        online.acknowledge(3)
        online.run(after_s=6 * INTERVAL_S)
        close = wire.parse_message_header(online.bench.published[-1][1])
        assert (close.kind, close.seq_last, online.sender.status.last_error) == (wire.Kind.CLOSE, 3, "")

        online.recent.path.write_bytes(stale)
        assert online.start().spool.list_sessions() == []

    def test_batch_does_not_overtake_a_held_one(self, online):
        online.measure(2, wait_s=3600)
        online.measure(3)
        online.run(after_s=INTERVAL_S)
        assert online.list_values() == [[2, 3]]

    def test_no_seq_gets_two_contents_if_a_failed_commit_returns_after_a_kill(self, online, tmp_path):
        file = online.spool._file
        file.database = FailingSync(file.database, tmp_path / "image")
        online.run(replace(batch(2), function="pump"), wait_s=1)
        online.run(after_s=INTERVAL_S)
        file.database = file.database.database
        online.spool.disk_problem = ""  # As after a trim that has changed nothing on the disk.
        online.measure(3)
        assert online.list_sent() == [(1, 1)]

        online.kill()
        (tmp_path / "image").replace(file.path)
        assert online.start().list_values() == [[2], [3]]

    def test_batches_are_live_again_after_a_successful_commit(self, online):
        online.fill_disk()
        online.measure(2, wait_s=1)
        online.run(after_s=INTERVAL_S)
        online.free_disk()
        online.run(after_s=1)
        online.measure(3)
        assert (online.list_sent()[-1], online.spool.unsaved.batches) == ((3, 3), 1)

    def test_ledger_has_each_live_batch_once(self, device):
        device.start(ledger=True).connect()
        device.measure(1, 2)
        device.acknowledge(2)
        device.measure(3)
        assert device.spool.unsaved.batches == 1
        device.start(ledger=True)
        assert [value_of(message) for message in read_ledger(device.folder / "spool")] == [1, 2, 3]

    def test_batch_that_the_ledger_could_not_take_is_not_sent_before_it_is_saved(self, device):
        device.start(ledger=True).connect()
        device.measure(1)
        device.fill_disk()
        device.measure(2)
        assert device.list_sent() == [(1, 1)]
        device.free_disk()
        device.run(after_s=1)
        assert device.list_sent() == [(1, 1), (2, 2)]
        assert [value_of(message) for message in read_ledger(device.folder / "spool")] == [1, 2]
