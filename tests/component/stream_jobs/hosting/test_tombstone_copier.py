"""Copy the tombstones of a real lake into a host's erasure notes."""

from contextlib import closing
from unittest import mock

import msgspec

from edgewater.system.clock import SystemClock
from lake.commits import open_commits
from lake.devices.erasure import erase_device
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, HOSTS_FILE, Host
from stream_jobs.hosting import tombstone_copier
from stream_jobs.hosting.tombstone_copier import TombstoneCopier
from stream_jobs.ingest.mappings.erasure_notes import ErasureNotes, request_copy
from stream_jobs.ingest.mappings.stack_journal import JOURNAL_FOLDER
from tests.support.wait import until


def test_tombstones_are_copied_once_the_stack_is_a_cluster_on_request_and_unasked(tmp_path, monkeypatch):
    monkeypatch.setenv(DIRECTORY_VARIABLE, str(tmp_path))
    monkeypatch.setattr(tombstone_copier, "INTERVAL_S", 0.02)
    monkeypatch.setattr(tombstone_copier, "_REQUEST_POLL_S", 0.01)
    monkeypatch.setattr(tombstone_copier, "get_cluster", get_cluster := mock.Mock(wraps=tombstone_copier.get_cluster))
    notes = ErasureNotes(tmp_path / JOURNAL_FOLDER)
    alerts = []

    def list_noted():
        notes.reload()
        return [note.device for note in notes.list_noted_after(0)]

    location = str(tmp_path / "lake")
    with open_commits(location, create=True) as first, open_commits(location, polls=True) as lake:
        erase_device(first, "pump", SystemClock())
        request = request_copy(tmp_path)
        watched = mock.Mock(wraps=lake)
        with closing(TombstoneCopier(watched, tmp_path, alerts.append)) as copier:
            copier.start()
            until(lambda: get_cluster.call_count > 1, what="two looks for a cluster")
            assert watched.mock_calls == []

            (tmp_path / HOSTS_FILE).parent.mkdir()
            (tmp_path / "list").write_bytes(msgspec.json.encode([Host("first", "a:1"), Host("b", "b:1")]))
            (tmp_path / "list").rename(tmp_path / HOSTS_FILE)
            until(lambda: not request.exists(), what="the answer")
            assert list_noted() == ["pump"]

            (tmp_path / JOURNAL_FOLDER / "sensors.journal").touch()
            erase_device(first, "fan", SystemClock())
            until(lambda: "fan" in list_noted(), what="the next tombstone")
    assert list_noted().count("pump") == 1
    assert alerts == []
