"""A state file that snapshots read stays for as long as their data files do."""

import secrets

import pyarrow as pa
import pytest

from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.maintenance.file_deletion import IDLE_INTERVAL_S
from lake.maintenance.scheduler import Maintenance
from lake.snapshots.progress import Progress
from lake.stores import paths


def write_states(lake, letter):
    store = lake.snapshot().progress
    text = letter + secrets.token_hex(30_000)  # A carry is compressed.
    carry = {"readings": pa.table({"name": [text]})}
    lake.write({}, [store.update_progress("sums", Progress(definition=text)), store.update_carry("sums", carry)])


def read_states(snapshot):
    store = snapshot.progress
    return store.read_progress("sums").definition[0], store.read_carry("sums")["readings"]["name"][0].as_py()[0]


@pytest.fixture
def lake(tmp_path, monkeypatch):
    monkeypatch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", float("inf"))
    with open_commits(tmp_path, create=True, clock=ManualClock()) as opened:
        yield opened


def maintain(lake, after_s):
    lake.clock.advance(after_s)
    list(iter(Maintenance(lake).step, None))


def test_replaced_progress_and_carry_stay_until_their_snapshots_expire(lake):
    write_states(lake, "a")
    maintain(lake, 7200)
    snapshot = lake.snapshot()
    write_states(lake, "b")

    maintain(lake, IDLE_INTERVAL_S)
    assert read_states(snapshot) == ("a", "a")

    maintain(lake, 3600)
    assert len(lake.storage.list(paths.STATES)) == 2
    assert read_states(lake.snapshot()) == ("b", "b")
