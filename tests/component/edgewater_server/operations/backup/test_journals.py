"""Test what a backup keeps of the MQTT broker's journals."""

from contextlib import ExitStack, closing

import pytest

from edgewater_server.brokers.mqtt_broker.journal import Journal, JournalState, read_journal
from edgewater_server.brokers.mqtt_broker.retained_file import save_retained
from edgewater_server.brokers.mqtt_broker.wire.incoming import Message
from edgewater_server.operations.backup import create, journals
from edgewater_server.stack_files.data_directory import DirectoryLock
from stream_jobs.ingest.mappings.outbox.files import OutboxFiles
from tests.support.data.backups import make_stack


class Stack:
    """A stack with three journaled messages. It is also the backup's clock, and each of its sleeps takes 10 s."""

    def __init__(self, directory):
        self.directory = make_stack(directory)
        self.journal = Journal(directory / "mqtt-journal" / "plant.journal")
        self.journal.state = JournalState("plant/#")
        OutboxFiles(directory / "mqtt-journal").reset(b"saved batches")
        self.now_s = 0
        self.warnings = []
        self.on_sleep = lambda: None
        for _ in range(3):
            self.publish()

    def publish(self):
        self.journal.append(Message("plant/a", b"1"), retain=False)
        self.journal.write()

    def monotonic(self):
        return self.now_s

    def sleep(self, _seconds):
        self.now_s += 10
        self.on_sleep()

    def back_up(self):
        folder = self.directory.with_name("backups")
        return create.back_up(self.directory, str(self.directory / "lake"), folder, self.warnings.append).path


@pytest.fixture
def stack(tmp_path, monkeypatch):
    stack = Stack(tmp_path / "data")
    monkeypatch.setattr(journals, "time", stack)
    with closing(stack.journal):
        yield stack


@pytest.mark.parametrize("name", ["plant.journal", "renamed.journal"])
def test_backup_copies_the_log_once_a_slow_mapping_has_stored_the_earlier_messages(stack, monkeypatch, name):
    def store_one_and_receive_another():
        stack.journal.rename(stack.journal.path.with_name(name))
        stack.journal.trim_first()
        stack.publish()

    log_copied_at_s = []
    (stack.directory / "log").mkdir()
    monkeypatch.setattr(create, "copy_log", lambda *_: log_copied_at_s.append(stack.now_s) or {})
    stack.on_sleep = store_one_and_receive_another
    with closing(DirectoryLock(stack.directory)):
        (path,) = (stack.back_up() / "mqtt-journal").iterdir()

    copy = read_journal(path)
    assert (log_copied_at_s, stack.warnings) == ([30], [])
    assert (path.name, list(copy.records), copy.state.topic) == (name, [], "plant/#")
    assert read_journal(stack.journal.path).records == stack.journal.records


def test_backup_leaves_out_the_messages_and_the_outbox_of_a_stack_that_starts_meanwhile(stack, monkeypatch):
    def start_and_store_everything(*_folders):
        if stack.journal.records:
            running.enter_context(closing(DirectoryLock(stack.directory)))
        while stack.journal.records:
            stack.journal.trim_first()
        stack.journal.write()
        return {}

    (stack.directory / "log").mkdir()
    monkeypatch.setattr(create, "copy_log", start_and_store_everything)
    with ExitStack() as running:
        (path,) = (stack.back_up() / "mqtt-journal").iterdir()

    assert not read_journal(path).records


def test_backup_keeps_a_stuck_journal_and_warns(stack):
    with closing(DirectoryLock(stack.directory)):
        backup = stack.back_up()

    assert read_journal(backup / "mqtt-journal" / "plant.journal").records == stack.journal.records
    (warning,) = stack.warnings
    assert "mapping plant has stored nothing for 15 s, so the backup has its journal with 3 messages" in warning


def test_backup_of_a_stopped_stack_keeps_the_journal_the_outbox_and_erasures_but_no_retained_message(stack):
    stack.journal.path.with_name("erased-devices").write_text("1 pump erased\n")
    save_retained(stack.directory / "run", [Message("siren/set", b"ON")])
    backup = stack.back_up()

    assert (stack.now_s, stack.warnings) == (0, [])
    assert (backup / "mqtt-journal" / "plant.journal").read_bytes() == stack.journal.path.read_bytes()
    assert (backup / "mqtt-journal" / "erased-devices").read_text() == "1 pump erased\n"
    assert OutboxFiles(backup / "mqtt-journal").load() == ([b"saved batches"], [])
    assert not any(b"siren/set" in path.read_bytes() for path in backup.rglob("*") if path.is_file())
