"""Test the journal's file under kills, power cuts, damage and write errors."""

import asyncio
import errno
import random
from contextlib import closing
from unittest import mock

import pytest

from edgewater.errors import StopError
from edgewater_server.brokers.mqtt_broker import journal as journal_module
from edgewater_server.brokers.mqtt_broker.journal import (
    Journal,
    JournalState,
    decode_message,
    get_message_id,
    read_journal,
)
from edgewater_server.brokers.mqtt_broker.wire.incoming import Message
from tests.support.faults.failing_files import watch_files
from tests.support.faults.power_disk import PowerDisk


def append(journal, *numbers):
    for number in numbers:
        journal.append(Message("t", b"%50d" % number), retain=False)
    journal.write()


def list_ids(path):
    return [get_message_id(record) for record in read_journal(path).records]


def load(path):
    with closing(Journal(path)) as journal:
        return [int(decode_message(record).payload) for record in journal.records]


@pytest.mark.parametrize("filler_bytes", [0, 700])
def test_kill_keeps_all_unacknowledged_messages_and_a_power_cut_keeps_the_synced_ones(
    tmp_path, seed, monkeypatch, filler_bytes
):
    monkeypatch.setattr(journal_module, "_PREALLOCATE_BYTES", filler_bytes)
    monkeypatch.setattr(journal_module, "_GARBAGE_BYTES_MIN", 200)
    generator = random.Random(seed)
    root = tmp_path / "disk"
    root.mkdir()
    pending = []
    synced = set()

    with (
        PowerDisk(root) as disk,
        watch_files(root, disk.hook),
        closing(Journal(root / "new" / "j", preallocates=bool(filler_bytes))) as journal,
    ):
        for step in range(200):
            action = generator.choice(["append", "append", "trim", "compact", "sync"])
            if action == "append":
                append(journal, step)
                pending.append(step)
            elif action == "trim":
                for _ in range(generator.randint(0, len(pending))):
                    journal.trim_first()
                    synced.discard(pending.pop(0))
                journal.write()
            elif action == "compact":
                asyncio.run(journal.compact())
                assert journal.path.stat().st_size <= 2 * journal.size + 200 + filler_bytes
            else:
                asyncio.run(journal.sync())
                synced.update(pending)

            (tmp_path / "killed").write_bytes(journal.path.read_bytes())
            assert load(tmp_path / "killed") == pending
            disk.cut(tmp_path / str(step), generator)
            assert synced <= set(load(tmp_path / str(step) / "new" / "j")), step


def test_preallocated_file_keeps_its_length_and_is_emptied_after_a_minute(tmp_path, monkeypatch):
    path = tmp_path / "j"
    clock = mock.Mock(**{"monotonic.return_value": 0})
    monkeypatch.setattr(journal_module, "time", clock)
    lengths = set()

    with closing(Journal(path, preallocates=True)) as journal:
        for count in range(1, 5):
            journal.append(Message("t", b"secret" + b"\xff" * count), retain=False)
            asyncio.run(journal.sync())
            content = journal_module.read_journal(path)
            assert (content.records, content.unreadable_bytes) == (journal.records, 0)

            lengths.add(path.stat().st_size)
            journal.trim_first()
            asyncio.run(journal.compact())
        assert len(lengths) == 1

        clock.monotonic.return_value = 60
        asyncio.run(journal.compact())
    assert b"secret" not in path.read_bytes()


@pytest.mark.parametrize(("messages", "blocks"), [(1, 1), (2000, 17)])
def test_emptied_file_is_preallocated_for_as_many_messages_as_it_had(tmp_path, monkeypatch, messages, blocks):
    monkeypatch.setattr(journal_module, "_KEEP_PREALLOCATED_S", 0)
    with closing(Journal(tmp_path / "j", preallocates=True)) as journal:
        append(journal, *range(messages))
        asyncio.run(journal.sync())
        for _ in range(messages):
            journal.trim_first()
        asyncio.run(journal.compact())

        append(journal, 0)
        asyncio.run(journal.sync())
        assert journal.path.stat().st_size // 4096 + 1 == blocks


@pytest.mark.parametrize(
    ("event", "expected"), [("nothing", {"j": [8, 9]}), ("rename", {"k": [8, 9]}), ("removal", {})]
)
def test_rewrite_keeps_the_changes_that_are_made_during_its_sync(tmp_path, monkeypatch, event, expected):
    monkeypatch.setattr(journal_module, "_GARBAGE_BYTES_MIN", 0)

    async def scenario(journal):
        append(journal, *range(9))
        await journal.sync()
        for _ in range(7):
            journal.trim_first()
        compaction = asyncio.create_task(journal.compact())
        await asyncio.sleep(0)
        assert (tmp_path / "j.tmp").exists()

        journal.trim_first()
        append(journal, 9)
        if event == "rename":
            journal.rename(tmp_path / "k")
        elif event == "removal":
            journal.close()
            journal.path.unlink()
        await compaction

    with closing(Journal(tmp_path / "j")) as journal:
        asyncio.run(scenario(journal))
    assert {path.name: load(path) for path in sorted(tmp_path.iterdir())} == expected


def test_every_flipped_bit_is_noticed_and_one_in_a_payload_costs_only_its_message(tmp_path):
    path = tmp_path / "j"
    with closing(Journal(path)) as journal:
        append(journal, 1, 2, 3)
    content = path.read_bytes()

    for position in range(len(content)):
        damaged = bytearray(content)
        damaged[position] ^= 1
        path.write_bytes(damaged)
        with closing(Journal(path)) as journal:
            assert journal.unreadable_bytes
        if position == content.index(b"  2"):
            assert load(path) == [1, 3]


def test_messages_that_met_a_full_disk_are_written_once_there_is_space(tmp_path):
    def refuse(_call):
        raise OSError(errno.ENOSPC, "No space left on device")

    with closing(Journal(tmp_path / "j")) as journal:
        append(journal, 1)
        with watch_files(tmp_path, refuse):
            append(journal, 2)
            asyncio.run(journal.compact())
        append(journal, 3)
        assert journal.error == "No space left on device"

        asyncio.run(journal.compact())
        assert not journal.error
    assert load(tmp_path / "j") == [1, 2, 3]


def test_file_of_version_1_is_read_and_its_messages_get_lasting_ids(tmp_path):
    (tmp_path / "j").write_bytes(
        bytes.fromhex(
            "94ab03910000003d5300000000000000017b22746f706963223a22612f23222c2264726f70706564223a332c2264616d6167"
            "65645f6279746573223a302c226c6f73745f61745f73223a312e357d8d3d54cd0000000f4d00000000000000010000000000"
            "000007010003612f62313dfcb1850000000f4d00000000000000020000000000000007010003612f623257cd666e00000000"
            "540000000000000001"
        )
    )
    (tmp_path / "twin").write_bytes((tmp_path / "j").read_bytes())
    ids = list_ids(tmp_path / "j")

    with closing(Journal(tmp_path / "j")) as journal:
        assert journal.state == JournalState("a/#", 3, 0, 1.5)
        assert list(map(decode_message, journal.records)) == [Message("a/b", b"2", 1, True, arrived_us=7)]
    assert list_ids(tmp_path / "j") == ids != list_ids(tmp_path / "twin")


def test_message_keeps_its_id_through_a_rename_and_a_reused_number_gets_another(tmp_path):
    with closing(Journal(tmp_path / "j")) as journal:
        append(journal, 1)
        ids = list_ids(journal.path)
        journal.rename(tmp_path / "renamed")
    with closing(Journal(tmp_path / "j")) as journal:
        append(journal, 1)

    assert load(tmp_path / "renamed") == [1]
    assert list_ids(tmp_path / "renamed") == ids != list_ids(tmp_path / "j")


def test_file_of_a_later_release_is_refused_and_left_alone(tmp_path, monkeypatch):
    with monkeypatch.context() as later_release:
        later_release.setattr(journal_module, "VERSION", journal_module.VERSION + 1)
        Journal(tmp_path / "j").close()
    content = (tmp_path / "j").read_bytes()

    with pytest.raises(StopError, match="later release"):
        Journal(tmp_path / "j")
    assert (tmp_path / "j").read_bytes() == content
