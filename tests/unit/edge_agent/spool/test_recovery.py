"""An agent's spool after damage to its files, judged by the rows that a bridge accepts."""

import contextlib
import errno
import io
import os
import random
import shutil
import sqlite3
import time
from pathlib import Path

import pytest

from edge_agent.install.uninstall import count_unsent
from edge_agent.settings import AgentSettings
from edge_agent.spool import recovery
from edge_agent.spool.errors import DiskFault, SpoolDamagedError, SpoolDiskError, SpoolLockedError, SpoolWriteError
from edge_agent.spool.recovery import DAMAGED_NAME, KEPT_S, REPORTED_S, expire_damaged_copy
from edge_agent.spool.spool import Spool, SpoolSettings
from edge_agent.spool_file import FILE_NAME, VERSION, SpoolFile, lock_used_folder
from edge_agent.stand_in import StandIn
from edgewater import limits
from edgewater.errors import StopError
from edgewater.protocol import wire
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.system.clock import ManualClock
from tests.support.data.spooled import DEVICE, append_batches, batch, value_of

WAL_NAME = f"{FILE_NAME}-wal"
SUSPECT_NAME = f"{FILE_NAME}.suspect"
DAY_S = 24 * 3600


class Device:
    """An agent's folder, and the real deduplication behind it. `arrived` has the value of each accepted batch."""

    def __init__(self, folder):
        self.folder = folder
        self.database = folder / FILE_NAME
        self.arrived = []
        self.opened = []
        self.clock = ManualClock(time.time_ns() // 1000)
        self.server_ms = self.clock.time_us() // 1000
        self._dedup = PartitionDedup(0, [0] * limits.SHARDS)
        self._offset = 0
        self._random = random.Random(1)

    def create_spool(self, name=DEVICE, folder=None):
        settings = SpoolSettings(compress=False)
        self.spool = Spool(
            folder or self.folder, name, settings, self.clock, random_32=lambda: self._random.getrandbits(32)
        )
        self.opened.append(self.spool)
        return self.spool

    def start(self, name=DEVICE):
        stand_in = StandIn(AgentSettings(dir=self.folder), name, lambda folder, _: self.create_spool(name, folder))
        return contextlib.closing(stand_in.open_best_spool(is_on_trial=False))

    def deliver(self, message):
        self._offset += 1
        header = wire.parse_message_header(message)
        outcome = self._dedup.apply(self._offset, self.server_ms, header).outcome
        if outcome is Outcome.ACCEPTED and header.kind is wire.Kind.BATCH:
            self.arrived.append(value_of(message))

    def send(self, spool):
        for session in spool.list_sessions():
            for spooled in spool.read(session.epoch, 1, 1 << 30, 1000):
                self.deliver(spooled.message)
            spool.trim(session.epoch, self._dedup.acknowledged(DEVICE, session.epoch))

    def run(self, *values):
        """Start, measure and send these values, and return the reported loss."""
        with self.start() as spool:
            append_batches(spool, *map(batch, values))
            self.send(spool)
            return spool.damage

    def leave_backlog(self, *, killed=False):
        """Send 1 and 2, and leave 100 to 119 unsent."""
        self.run(1, 2)
        image = self.folder.with_name("image")
        with self.start() as spool:
            for value in range(100, 120):
                append_batches(spool, batch(value, pad=3000))
            shutil.copytree(self.folder, image)
        if killed:
            shutil.rmtree(self.folder)
            shutil.copytree(image, self.folder)
        shutil.rmtree(image)

    def set_sound_spool_aside(self, monkeypatch):
        """Do what 0.9 does after a read error, and then send 3."""
        (self.folder / SUSPECT_NAME).touch()
        with monkeypatch.context() as patch:
            patch.setattr(recovery, "_is_corrupt", lambda *_: True)
            patch.setattr(recovery, "_check_damaged_copy", lambda *_: None)
            assert "unsent rows are lost" in self.run(3)

    def execute(self, sql):
        with contextlib.closing(sqlite3.connect(self.database)) as database, database:
            return database.execute(sql).fetchall()


@pytest.fixture
def device(tmp_path):
    return Device(tmp_path / "spool")


def zero(path, start=0, size=4096):
    with path.open("r+b") as file:
        file.seek(start)
        file.write(bytes(size))


HARMS = {
    "first block zeroed": zero,
    "second block zeroed": lambda path: zero(path, 4096),
    "all zeroed": lambda path: zero(path, 0, path.stat().st_size),
    "halved": lambda path: os.truncate(path, path.stat().st_size // 2),
    "cut to one byte": lambda path: os.truncate(path, 1),
    "emptied": lambda path: os.truncate(path, 0),
    "removed": Path.unlink,
}


def pass_time(monkeypatch, seconds):
    later_s = time.time() + seconds
    monkeypatch.setattr(recovery.time, "time", lambda: later_s)


@pytest.mark.parametrize("harm", HARMS)
@pytest.mark.parametrize(("name", "killed"), [(FILE_NAME, False), (FILE_NAME, True), (WAL_NAME, True)])
def test_after_damage_new_rows_arrive_once_and_any_loss_is_reported(device, name, killed, harm):
    device.leave_backlog(killed=killed)
    HARMS[harm](device.folder / name)

    reports = [device.run(3), device.run(4)]

    assert [value for value in device.arrived if value < 100] == [1, 2, 3, 4]
    assert len(set(device.arrived)) == len(device.arrived)
    if len(device.arrived) < 24:
        assert all("lost" in report for report in reports)


@pytest.mark.parametrize("killed", [False, True])
def test_intact_spool_delivers_its_backlog_and_reports_nothing(device, killed):
    device.leave_backlog(killed=killed)
    assert device.run(3) == ""
    assert device.arrived == [1, 2, *range(100, 120), 3]


def test_first_start_reports_nothing(device):
    assert device.run(1) == ""


def test_zeroed_log_is_reported_without_its_index(device):
    device.leave_backlog(killed=True)
    (device.folder / f"{FILE_NAME}-shm").unlink()
    zero(device.folder / WAL_NAME)
    assert "no valid header" in device.run(3)


def test_damage_that_is_met_while_running_is_repaired_by_the_next_start(device):
    device.leave_backlog()
    # Opening reads the start of each message, but not the chain of pages with its remainder.
    content = device.database.read_bytes()
    zero(device.database, content.index(b"x" * 1020, len(content) // 2) // 1024 * 1024, 1024)
    with device.start() as spool, pytest.raises(SpoolDamagedError, match="next start checks the file"):
        device.send(spool)
    before = [*device.arrived]

    assert "was damaged" in device.run(3)
    assert device.arrived == [*before, 3]


def test_spool_whose_index_cannot_be_rebuilt_is_set_aside(device):
    device.leave_backlog()
    ((index_sql,),) = device.execute("SELECT sql FROM sqlite_master WHERE name = 'messages_in_order'")
    with contextlib.closing(sqlite3.connect(device.database)) as database, database:
        database.execute("DROP INDEX messages_in_order")
        database.execute("UPDATE messages SET seq_first = 5 WHERE seq_first = 6")
        database.execute(f"{index_sql} WHERE seq_first != 5")
        database.execute("PRAGMA writable_schema = ON")
        database.execute("UPDATE sqlite_master SET sql = ? WHERE name = 'messages_in_order'", (index_sql,))

    assert "was damaged" in device.run(3)
    assert device.arrived == [1, 2, 3]


def test_bug_that_looks_like_damage_leaves_an_intact_spool_alone(device, monkeypatch):
    device.leave_backlog()
    with monkeypatch.context() as patch:
        patch.setattr(Spool, "_load", lambda spool: spool._execute("SELECT typo FROM messages"))
        with pytest.raises(SpoolDamagedError, match="typo"):
            device.start()

    assert device.run(3) == ""
    assert device.arrived == [1, 2, *range(100, 120), 3]


@pytest.mark.parametrize("harm", ["second block zeroed", "all zeroed", "emptied"])
def test_rows_after_a_loss_arrive_although_the_clock_is_far_behind(device, harm):
    with device.start() as spool:
        (position,) = append_batches(spool, batch(1))
        device.send(spool)
    device.deliver(wire.encode_close(device=DEVICE, epoch=position.epoch, seq_last=1))
    device.server_ms += 2 * limits.EPOCH_FORGET_AFTER_S * 1000
    HARMS[harm](device.database)
    device.clock = ManualClock(device.clock.time_us() - 100 * DAY_S * 1_000_000)

    device.run()
    device.run(2)

    assert device.arrived == [1, 2]


class Crash(BaseException):
    pass


@pytest.fixture
def start_and_crash(monkeypatch):
    """Return a function that starts a device, crashes before that step of its file operations, and says if it did."""
    steps_left = 0

    def crash_before(function):
        def step(*arguments, **keywords):
            nonlocal steps_left
            steps_left -= 1
            if steps_left == 0:
                raise Crash
            return function(*arguments, **keywords)

        return step

    for name in ("rename", "unlink", "utime", "fsync"):
        monkeypatch.setattr(os, name, crash_before(getattr(os, name)))

    def start(device, step):
        nonlocal steps_left
        steps_left = step
        with contextlib.suppress(Crash):
            device.start()
        has_crashed, steps_left = steps_left <= 0, 0
        for spool in device.opened:
            spool.close()
        return has_crashed

    return start


def test_crash_at_any_step_of_setting_aside_is_finished_by_the_next_start(tmp_path, start_and_crash):
    for step in range(1, 100):
        device = Device(tmp_path / str(step) / "spool")
        device.leave_backlog(killed=True)
        os.truncate(device.database, 10)
        if not start_and_crash(device, step):
            break

        assert "was damaged" in device.run(3), step
        assert device.arrived == [1, 2, 3], step
        assert (device.folder / DAMAGED_NAME).stat().st_size == 10, step
        assert (device.folder / f"{DAMAGED_NAME}-wal").stat().st_size > 20 * 3000, step
    assert 10 < step < 99


def shorten_disk(monkeypatch, free_blocks=500):
    disk = os.statvfs_result((4096, 4096, 10**6, free_blocks, free_blocks, 0, 0, 0, 0, 255))
    monkeypatch.setattr(os, "statvfs", lambda _: disk)


def fail_reads(monkeypatch, name):
    """Let the disk fail beyond the headers of the file `name`."""
    open_path = Path.open

    class FailingFile(io.FileIO):
        def read(self, size):
            if size > 4096:
                raise OSError(errno.EIO, os.strerror(errno.EIO))
            return super().read(size)

    def open_failing(path, *arguments, **keywords):
        return FailingFile(path) if path.name == name else open_path(path, *arguments, **keywords)

    monkeypatch.setattr(Path, "open", open_failing)


@pytest.mark.parametrize("name", [FILE_NAME, WAL_NAME])
def test_read_error_is_a_failing_disk_and_keeps_the_backlog(device, monkeypatch, name):
    device.leave_backlog(killed=True)
    (device.folder / SUSPECT_NAME).touch()
    fail_reads(monkeypatch, name)
    with pytest.raises(SpoolDiskError) as raised:
        device.start()
    assert raised.value.fault is DiskFault.FAILING

    monkeypatch.undo()
    assert device.run(3) == ""
    assert device.arrived == [1, 2, *range(100, 120), 3]


def test_check_of_a_killed_spool_reports_no_loss(device):
    device.leave_backlog(killed=True)
    (device.folder / SUSPECT_NAME).touch()
    assert device.run(3) == ""
    assert device.arrived == [1, 2, *range(100, 120), 3]


def test_check_does_not_hide_a_log_that_was_cut(device):
    device.leave_backlog(killed=True)
    HARMS["halved"](device.folder / WAL_NAME)
    (device.folder / SUSPECT_NAME).touch()
    assert "write-ahead log is damaged" in device.run(3)


@pytest.mark.parametrize("killed", [False, True])
def test_sound_spool_that_was_set_aside_is_delivered_before_it_expires(device, monkeypatch, killed):
    device.leave_backlog(killed=killed)
    device.set_sound_spool_aside(monkeypatch)
    pass_time(monkeypatch, KEPT_S + DAY_S)

    assert [device.run(4), device.run(5)] == ["", ""]
    assert device.arrived == [1, 2, 3, *range(100, 120), 4, 5]
    assert sorted(path.name for path in device.folder.iterdir()) == ["spool.lock", FILE_NAME]


@pytest.mark.parametrize(("fault", "report"), [("no room", "unsent rows wait in"), ("read error", "was damaged")])
def test_sound_spool_that_cannot_be_adopted_yet_outlasts_a_short_disk(device, monkeypatch, fault, report):
    device.leave_backlog()
    device.set_sound_spool_aside(monkeypatch)
    with monkeypatch.context() as patch:
        shorten_disk(patch, free_blocks=20)
        if fault == "read error":
            fail_reads(patch, DAMAGED_NAME)
        assert report in device.run(4)
        expire_damaged_copy(device.folder)
    if fault == "no room":
        assert count_unsent(device.folder)[0] == 20

    assert device.run(5) == ""
    assert device.arrived == [1, 2, 3, 4, *range(100, 120), 5]


def test_crash_at_any_step_of_adopting_a_sound_spool_delivers_each_row_once(tmp_path, monkeypatch, start_and_crash):
    for step in range(1, 100):
        device = Device(tmp_path / str(step) / "spool")
        device.leave_backlog(killed=True)
        device.set_sound_spool_aside(monkeypatch)
        has_crashed = start_and_crash(device, step)

        assert device.run(4) == "", step
        assert device.arrived == [1, 2, 3, *range(100, 120), 4], step
        if not has_crashed:
            break
    assert 5 < step < 99


def test_only_the_latest_damaged_file_is_kept_and_only_for_a_month(device, monkeypatch):
    for size in (100, 200):
        device.run(size)
        os.truncate(device.database, size)
        device.run()
    assert [path.stat().st_size for path in device.folder.glob("*damaged*")] == [200]

    pass_time(monkeypatch, KEPT_S + DAY_S)
    expire_damaged_copy(device.folder)
    assert list(device.folder.glob("*damaged*")) == []


def test_short_disk_keeps_no_damaged_file_but_reports_the_loss(device, monkeypatch):
    device.leave_backlog()
    zero(device.database)
    shorten_disk(monkeypatch)
    assert "was damaged" in device.run(3)
    assert list(device.folder.glob("*damaged*")) == []


def test_loss_is_reported_until_a_day_has_passed_and_the_device_was_connected(device, monkeypatch):
    device.leave_backlog()
    zero(device.database)
    device.run()

    pass_time(monkeypatch, 2 * REPORTED_S)
    assert "was damaged" in device.run(3)
    assert device.run(4) == ""


def test_spool_that_is_opened_without_recovery_stays_as_it_is(device):
    """`import` and `replay` open their spools this way."""
    device.leave_backlog()
    zero(device.database, 4096)
    before = {path.name: path.read_bytes() for path in device.folder.iterdir()}
    with pytest.raises(SpoolDamagedError, match=r"\.recover"):
        device.create_spool()
    assert {path.name: path.read_bytes() for path in device.folder.iterdir()} == before


@pytest.fixture
def read_only(monkeypatch):
    """Return a function that lets SQLite open files only for reading, as it does on a read-only disk."""
    connect = sqlite3.connect

    def connect_read_only(path, **keywords):
        return connect(path if keywords.get("uri") else f"file:{path}?mode=ro", **keywords | {"uri": True})

    return lambda: monkeypatch.setattr(sqlite3, "connect", connect_read_only)


@pytest.mark.parametrize("state", ["intact", "corrupt", "read-only"])
@pytest.mark.parametrize(
    ("version", "name", "reason"), [(VERSION + 1, DEVICE, "has version"), (VERSION, "other", "belongs to")]
)
def test_newer_spool_or_that_of_another_device_stops_the_agent(device, read_only, state, version, name, reason):
    device.leave_backlog()
    device.execute(f"PRAGMA user_version = {version}")
    if state == "corrupt":
        zero(device.database, 4096)
    elif state == "read-only":
        read_only()

    with pytest.raises(StopError, match=reason) as raised:
        device.start(name)
    assert type(raised.value) is StopError
    assert not (device.folder / DAMAGED_NAME).exists()


def test_locked_spool_is_not_touched(device):
    with device.start() as spool:
        append_batches(spool, batch(1))
        with pytest.raises(SpoolLockedError):
            device.start()
        with pytest.raises(SpoolLockedError):
            lock_used_folder(device.folder)
    assert device.run(2) == ""
    assert device.arrived == [1, 2]


def test_folder_without_a_lock_file_is_not_locked_or_changed(tmp_path):
    assert lock_used_folder(tmp_path) is None
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("killed", [False, True])
def test_read_only_spool_is_a_fault_of_the_disk_and_keeps_its_rows(device, read_only, monkeypatch, killed):
    device.leave_backlog(killed=killed)
    read_only()
    with pytest.raises(SpoolDiskError) as raised:
        device.start()
    assert raised.value.fault is DiskFault.READ_ONLY
    assert "remove" not in str(raised.value)

    monkeypatch.undo()
    assert device.run(3) == ""
    assert device.arrived == [1, 2, *range(100, 120), 3]


def test_write_to_a_spool_that_became_read_only_can_be_retried(tmp_path):
    with contextlib.closing(SpoolFile(tmp_path, DEVICE)) as file:
        file.database.execute("PRAGMA query_only = ON")
        with pytest.raises(SpoolWriteError, match="check that its disk is writable"), file.transaction() as database:
            database.execute("DELETE FROM epochs")
