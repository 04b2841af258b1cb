"""Run the mapping service of a further host with its outbox. The test plays the worker that copies tombstones."""

from unittest import mock

import pytest

from edgewater.status.status_file import read_status
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, HOST_NAME_FILE
from stream_jobs.ingest.mappings.erasure_notes import ErasureNotes, list_copy_requests
from stream_jobs.ingest.mappings.stack_journal import JournalAccess
from tests.support.fakes.outbox_site import Site


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path)
    site.run_dir.mkdir()
    (tmp_path / HOST_NAME_FILE).parent.mkdir()
    (tmp_path / HOST_NAME_FILE).write_text("b")
    monkeypatch.setenv(DIRECTORY_VARIABLE, str(tmp_path))
    monkeypatch.setattr(JournalAccess, "from_environment", lambda: JournalAccess(site.folder, "key"))
    site.start()
    site.turn()
    yield site
    site.service._log_writer.close()


def copy_tombstones(site, **tombstones):
    ErasureNotes(site.folder).copy_tombstones(tombstones)
    for request in list_copy_requests(site.run_dir):
        request.unlink()
    site.turn()


def lose_log(site):
    site.log.down = True
    site.service._log_writer.disconnect()


def list_letters(site):
    return [value for value in site.log.list_values() if b"unreadable" in value]


def test_a_stack_that_is_no_cluster_asks_for_nothing(site, monkeypatch):
    copy_tombstones(site)
    monkeypatch.delenv(DIRECTORY_VARIABLE)
    site.start()
    site.publish()
    assert site.settle() == [1]
    assert list_copy_requests(site.run_dir) == []


def test_the_journal_is_read_after_the_copy_and_its_erased_messages_are_skipped(site):
    site.session.connection.tick = connect = mock.Mock()
    site.turn()
    site.service._write_status("running")
    assert "which devices are erased" in read_status(site.run_dir, "mapping")["mappings"][0]["outage"]
    connect.assert_not_called()

    copy_tombstones(site, private=site.clock.time_us() + 10**9)
    connect.assert_called()
    site.publish("private")
    site.publish("private", payload=b"\xff unreadable")
    site.publish("pump")
    assert site.settle() == [3]
    assert list_letters(site) == []


@pytest.mark.parametrize("is_killed", [False, True])
def test_the_outbox_waits_after_an_outage_and_keeps_what_came_after_the_erasure(site, is_killed):
    copy_tombstones(site)
    lose_log(site)
    site.publish("private")
    site.publish("private", payload=b"\xff unreadable 1")
    site.publish("pump")
    site.publish("pump", payload=b"\xff unreadable 2")
    erased_at_us = site.clock.time_us() + 1
    site.flush()
    site.publish("private")
    site.publish("private", payload=b"\xff unreadable 3")
    site.flush()

    site.log.down = False
    if is_killed:
        site.start()
    site.flush()
    site.flush()
    assert site.service._log_writer.ready
    assert site.log.producer.waiting == []

    copy_tombstones(site, private=erased_at_us)
    assert site.settle() == [3, 5]
    assert [b"unreadable 1" in letter for letter in list_letters(site)] == [False, False]
    assert site.take_acknowledged() == [1, 2, 3, 4, 5, 6]
    assert site.read_alerts() == []
    assert {header.device.rpartition(".")[0] for header, _ in site.log.list_accepted()} == {"mapping.mapping.b"}


@pytest.mark.parametrize("is_missed", [False, True])
def test_a_backlog_goes_on_after_a_minute_and_the_status_advises_repeating_erasures(site, is_missed):
    copy_tombstones(site)
    lose_log(site)
    site.publish("private")
    arrived_us = site.clock.time_us()
    site.flush()
    site.log.down = False
    assert site.settle() == []  # This takes 50 s.
    assert site.settle() == [1]
    (advice,) = site.read_alerts()
    assert "repeat each `edgewater devices erase` since" in advice

    copy_tombstones(site, private=arrived_us + (1 if is_missed else -1))
    alerts = [alert["text"] for alert in site.read_alerts()]
    assert ["learned of the erasure of private" in text for text in alerts] == [True] * is_missed
