"""A reading keeps its column in `wide` once maintenance has recorded it."""

import pytest

from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.maintenance.column_recorder import CHECK_INTERVAL_S
from lake.maintenance.file_deletion import IDLE_INTERVAL_S
from lake.maintenance.scheduler import Maintenance
from lake.stores import paths
from lake.user_transactions.transaction import transact
from stream_jobs.engine.registration import register_job
from tests.component.lake.derived.test_pinned_columns import send
from tests.support.data.named_rows import readings_named
from tests.support.data.registered_jobs import build_job, query, refresh
from tests.support.wait import DEADLINE_S


@pytest.fixture
def lake(tmp_path):
    with open_commits(tmp_path, create=True, clock=ManualClock()) as opened:
        yield opened


@pytest.fixture
def maintain(lake):
    maintenance = Maintenance(lake)

    def run():
        lake.clock.advance(CHECK_INTERVAL_S)
        list(iter(maintenance.step, None))

    return run


def read_values(lake, device):
    (row,) = lake.snapshot().query("SELECT * EXCLUDE (device, ts) FROM wide WHERE device = ?", [device]).dicts()
    return {column: value for column, value in row.items() if value is not None}


def delete(lake, device):
    transact(lake, lambda change: change.delete("readings", f"device = '{device}'"), DEADLINE_S)


def test_later_spellings_get_a_number_and_keep_it(lake, maintain, tmp_path):
    send(lake, "washer", power=1850)
    maintain()
    send(lake, "plug", Power=7)
    assert read_values(lake, "washer") == {"power": 1850}

    maintain()
    send(lake, "lamp", POWER=1)
    with open_commits(tmp_path) as reader:
        assert read_values(reader, "washer") == {"power": 1850}
        assert read_values(reader, "plug") == {"Power_2": 7}
        assert read_values(reader, "lamp") == {"POWER_3": 1}

    maintain()
    delete(lake, "washer")
    maintain()
    assert read_values(lake, "plug") == {"Power_2": 7}
    assert [column.reading for column in lake.snapshot().progress.read_wide_columns()] == ["POWER", "Power"]


def test_lake_without_a_record_keeps_its_present_columns(lake, maintain):
    send(lake, "washer", power=1850)
    send(lake, "plug", Power=7)
    maintain()
    send(lake, "lamp", POWER=1, power_2=2)

    assert read_values(lake, "plug") == {"Power": 7}
    assert read_values(lake, "washer") == {"power_2": 1850}
    assert read_values(lake, "lamp") == {"POWER_3": 1, "power_2_2": 2}


def test_only_numbers_of_the_same_spelling_take_a_column_from_texts(lake, maintain):
    send(lake, "door", state="open")
    maintain()
    send(lake, "lamp", STATE=1)
    maintain()
    assert read_values(lake, "door") == {"state": "open"}

    send(lake, "pump", state=2)
    maintain()
    assert read_values(lake, "door") == {"state_text": "open"}
    assert read_values(lake, "pump") == {"state": 2}

    delete(lake, "pump")
    assert read_values(lake, "door") == {"state": "open"}


@pytest.mark.parametrize("kind", ["view", "stored"])
def test_new_job_gets_the_recorded_columns(lake, maintain, kind):
    send(lake, "washer", power=1850)
    maintain()
    send(lake, "lamp", POWER=1)
    register_job(lake, build_job(kind=kind, loads="SELECT device, ts, power, power_2 AS relay FROM wide"))
    refresh(lake)

    assert query(lake, "SELECT device, power, relay FROM loads") == [("lamp", None, 1), ("washer", 1850, None)]


def test_snapshot_keeps_its_columns_when_the_file_of_its_record_is_replaced(lake, maintain):
    send(lake, "washer", power=1850)
    lake.write({"readings": readings_named(*(f"{'long' * 20}{number}" for number in range(120)))})
    maintain()
    send(lake, "lamp", POWER=1)
    snapshot = lake.snapshot()
    (record,) = lake.storage.list(paths.STATES)

    maintain()
    lake.clock.advance(IDLE_INTERVAL_S)
    maintain()

    assert {*lake.storage.list(paths.STATES)} > {record}
    assert snapshot.query("SELECT power FROM wide WHERE device = 'washer'").dicts() == [{"power": 1850}]


def test_rows_without_new_names_cause_no_commit(lake, maintain):
    send(lake, "washer", power=1850)
    maintain()
    send(lake, "washer", 1, power=1900)
    transaction = lake.snapshot().transaction
    maintain()

    assert lake.snapshot().transaction == transaction
