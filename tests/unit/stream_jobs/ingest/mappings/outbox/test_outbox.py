"""Run the mapping service with its outbox on real files. The oracle is what deduplication accepts from the log."""

import errno
import json
import random
from contextlib import closing, suppress
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from edgewater.errors import StopError
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.status.status_file import read_status
from edgewater_server.brokers.mqtt_broker.journal import Journal, get_message_id
from edgewater_server.brokers.mqtt_broker.wire.incoming import Message
from stream_jobs.ingest.mappings.definition.config import load_mappings
from stream_jobs.ingest.mappings.erasure_notes import noting_erasure
from stream_jobs.ingest.mappings.outbox import files
from stream_jobs.ingest.mappings.outbox.marks import SPARE_MARKS
from stream_jobs.ingest.mappings.stack_journal import JournalAccess
from tests.support.fakes.outbox_site import Site
from tests.support.faults.failing_files import watch_files
from tests.support.faults.power_disk import PowerDisk


class PowerCutError(Exception):
    pass


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path)
    monkeypatch.setattr(JournalAccess, "from_environment", lambda: JournalAccess(site.folder, "key"))
    monkeypatch.setattr(files, "RESERVED_BYTES", 4 * files.PAGE_BYTES)
    site.start()
    yield site
    site.service._log_writer.close()


def act_at_random(site, generator):
    action = generator.choice(["publish"] * 5 + ["flush", "flush", "turn", "answer", "outage", "move", "kill"])
    if action == "publish":
        for _ in range(generator.choice([1, 1, 4])):
            site.publish(f"pump-{generator.randrange(6)}", qos=int(generator.random() < 0.8))
    elif action == "flush":
        site.flush()
    elif action == "turn":
        site.turn()
    elif action == "answer" and site.log.producer.waiting:
        site.log.answer(generator.randint(1, 30), at=int(generator.random() < 0.1))
    elif action == "outage":
        site.log.down = generator.random() < 0.3
        site.log.producer.close()
    elif action == "move" and generator.random() < 0.3:
        shard = shard_of(site.service._log_writer.sessions.name_for_device("pump-0"))
        site.log.move(shard)
        site.log.mark_out(shard)
        site.log.mark_in(shard)
    elif action == "kill" and generator.random() < 0.3:
        site.start(generator.choice(["sensors", "renamed"]))

    if acknowledged := site.take_acknowledged():
        assert set(acknowledged) <= set(site.list_stored())


def test_each_journaled_message_counts_once_across_power_cuts_kills_moves_and_renames(site, tmp_path, seed):
    generator = random.Random(seed)

    def cut_sometimes(_call):
        if generator.random() < 0.03:
            raise PowerCutError

    for cut in range(16):
        site.start_id = generator.randbytes(8)
        with PowerDisk(site.folder) as disk:
            disk.before = cut_sometimes
            with watch_files(site.folder, disk.hook):
                for _ in range(2):  # The first interruption is a kill, which leaves unsynced writes in the cache.
                    with suppress(PowerCutError):
                        site.start()
                        for _ in range(generator.randrange(50)):
                            act_at_random(site, generator)
            site.folder = tmp_path / str(cut)
            disk.cut(site.folder, generator)

    site.log.down = False
    site.start()
    stored = site.settle()
    assert len(stored) == len(set(stored))
    assert site.take_acknowledged() == [message.packet_id for message in site.journal]
    assert {message.packet_id for message in site.journal} <= set(stored)


def test_start_resends_qos_0_batches_and_dead_letters_and_acknowledges_only_what_the_log_has(site):
    site.publish(qos=0)
    site.flush()
    site.publish(payload=b"\xffnonsense")
    site.publish()
    site.flush()

    site.start()
    site.flush()
    assert site.take_acknowledged() == []
    assert site.settle() == [1, 3]
    assert site.take_acknowledged() == [2, 3]
    assert sum(b"nonsense" in value for value in site.log.list_values()) == 1


def test_full_batch_is_saved_before_it_is_sent(site):
    for _ in range(4):
        site.publish()
    site.turn()
    site.log.answer()
    assert site.list_stored()

    site.start()
    assert site.settle() == [1, 2, 3, 4]


def test_start_syncs_both_files_before_it_overwrites_one(site):
    operations = []
    with watch_files(site.folder, lambda call: operations.append(call.operation) or True):
        site.start()
    assert operations[: operations.index("write")].count("sync") >= 2


def test_flush_writes_one_page_however_long_the_log_is_down_and_none_for_qos_0(site, monkeypatch):
    sizes = []
    pwrite = files.os.pwrite
    monkeypatch.setattr(files.os, "pwrite", lambda *call: sizes.append(len(call[1])) or pwrite(*call))
    for number in range(100):
        site.publish(qos=number % 2)
        site.flush()
        if number == 80:
            site.log.answer(10)
    assert sizes == [files.PAGE_BYTES] * 50

    site.start()
    assert site.service._log_writer.pending_count == 90
    assert site.settle() == list(range(1, 101))


@pytest.mark.parametrize("is_killed", [False, True])
def test_erased_device_leaves_the_waiting_batches_and_the_files_and_its_later_rows_stay(site, is_killed):
    site.log.down = True
    site.start()
    for devices in (["private", "pump"], ["private"], ["pump"]):
        for device in devices:
            site.publish(device)
        site.flush()
    assert b"private" in site.read_files()

    with noting_erasure(site.folder, "private"):
        pass
    if is_killed:
        site.start()
    site.turn()
    assert b"private" not in site.read_files()

    site.clock.advance(max(0, site.service._outbox.erasures.last_note_us - site.clock.time_us()) / 1e6 + 1)
    site.publish("private")
    site.flush()
    site.log.down = False
    site.start()
    assert site.settle() == [2, 4, 5]


def test_stop_clears_the_confirmed_rows_and_keeps_the_marks(site):
    site.publish()
    site.settle()
    site.service._log_writer.disconnect()
    site.service._shut_down()
    assert b"pump" not in site.read_files()

    site.start()
    assert (site.settle(), site.read_alerts()) == ([1], [])


@pytest.mark.parametrize(("is_recreated", "other_records"), [(False, 0), (False, 5), (True, 0)])
def test_replaced_log_is_reported_and_gets_the_waiting_rows_once(site, is_recreated, other_records):
    site.publish()
    site.settle()
    site.publish()
    site.flush()

    if is_recreated:
        site.log.topic_id = "recreated"
    site.log.lose_batches()
    for partition in [0, 1] * other_records:
        site.log.append(LOG_BATCHES, partition, None, b"other")
    site.start()
    assert "the log was recreated or has lost records" in str(site.read_alerts())
    site.log.answer()
    site.start()
    assert site.settle() == [2]


@pytest.mark.parametrize("name", files.OUTBOX_FILES)
@pytest.mark.parametrize("content", [b"", b"damaged" * 100], ids=["empty", "overwritten"])
def test_damaged_file_is_reported_once_and_loses_nothing(site, name, content):
    for _ in range(3):
        site.publish()
        site.flush()
    (site.folder / name).write_bytes(content)

    site.start()
    assert name in str(site.read_alerts())
    assert site.settle() == [1, 2, 3]
    site.start()
    assert site.read_alerts() == []


def test_unwritable_outbox_is_reported_holds_no_rows_back_and_catches_up(site):
    def refuse(_call):
        raise OSError(errno.ENOSPC, "No space left on device")

    with watch_files(site.folder, refuse):
        site.publish()
        assert site.settle() == [1]
    assert "No space left on device; until that is fixed" in str(site.read_alerts())

    site.turn()
    assert site.read_alerts() == []
    site.start()
    assert site.settle() == [1]


def test_old_marks_are_forgotten_unless_a_journal_has_their_start(site):
    with closing(Journal(site.folder / "sensors.journal")) as journal:
        journal.append(Message("sensors/pump/count", b"1"), retain=False)
        journal.write()
        site.start_id = get_message_id(journal.records[0])[8:]
    for start in range(60):
        site.publish()
        site.flush()
        site.start_id = b"start%3d" % start
    assert len(site.service._outbox.marks.numbers) <= 2 + 2 * SPARE_MARKS

    del site.journal[1:]
    site.start()
    assert site.settle() == list(range(1, 61))


def test_outbox_of_a_later_release_is_refused(site, monkeypatch):
    with monkeypatch.context() as later_release:
        later_release.setattr(files, "VERSION", files.VERSION + 1)
        site.start()

    with pytest.raises(StopError, match="later release"):
        files.OutboxFiles(site.folder).load()


def test_journal_that_is_delivered_late_is_dated_by_its_stored_receipts_and_stored_once(site, tmp_path):
    settings = tmp_path / "edgewater.toml"
    settings.write_text(
        '[project]\ntimezone = "Asia/Kolkata"\n'
        '[[mappings]]\nname = "m"\ntopic = "sensors/#"\ndevice = "{1}"\ntime = "at"'
    )
    mappings = load_mappings(settings)
    site.start(mappings=mappings)

    expected = []
    for number in (1, 2):
        at_s = site.clock.time_us() // 10**6 - 5
        local_time = datetime.fromtimestamp(at_s, ZoneInfo("Asia/Kolkata"))
        site.publish(payload=json.dumps({"at": f"{local_time:%Y-%m-%d %H:%M:%S}", "count": number}).encode())
        expected.append((at_s * 10**6, number))
        if number == 1:
            site.settle()

    site.clock.advance(3600)
    site.start(mappings=mappings)
    site.settle()
    assert [(row["ts"], row["value"]) for row in site.list_rows()] == expected

    site.service._write_status("running")
    (entry,) = read_status(site.run_dir, "mapping")["mappings"]
    assert 'timezone = "Asia/Kolkata"' in entry["message_problems"]["local-time"]
