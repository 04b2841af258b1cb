"""Which tables a stream may write, the limits that hold for several batches together, and lakes of release 0.7."""

from contextlib import closing
from datetime import UTC, datetime

import pyarrow as pa
import pytest

from edgewater.cli.main import main
from edgewater.errors import RetryError
from edgewater.protocol.columns import dictionary_column, timestamp_column
from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA, list_alarms
from lake.commits import open_commits
from lake.devices.registry import read_registry
from lake.refresh import reloading
from lake.refresh.dropping import drop_table
from lake.tables.own_tables import STATE_TABLES
from lake.tables.schema import COLUMNS_MAX, READINGS
from lake.user_transactions.guard import SHARED_WARNING_S
from lake.views.registry_tables import DEVICES, devices_schema
from stream_jobs.engine.registration import register_job
from stream_jobs.jobs.arrow_columns import PROVENANCE
from stream_jobs.jobs.job import Job
from stream_jobs.worker.reporting.view_watch import ViewWatch
from tests.support.data.lake_rows import readings
from tests.support.data.registered_jobs import HOURLY, add_step, build_job, list_kinds, query, refresh
from tests.support.data.stream_worker import StreamWorker
from tests.support.fakes.worker_fakes import NOW_US

PRICES = pa.table({"tariff": ["day"], "price": [0.25]})
FREE = {"tariff": "day", "price": 0.0}
SITE = pa.Table.from_pylist([{"device": "pi4", "changed_at": NOW_US, "site": "elm"}], devices_schema())


@pytest.fixture
def lake(tmp_path):
    with open_commits(tmp_path / "lake", create=True) as commits:
        yield commits


@pytest.fixture
def worker(lake):
    with closing(StreamWorker(lake, commit_delay_max_s=300)) as opened:
        yield opened


@pytest.fixture
def run(lake, capsys):
    """Return a function that runs a command on the lake, and returns its exit status and its output."""

    def run_command(*words):
        lake.close()  # This releases the lease.
        status = main([*words, "--dir", lake.location])
        captured = capsys.readouterr()
        return status, captured.out + captured.err

    return run_command


def write_as_before(lake, table, **values):
    """Write a row of the device `odd` to `table` unchecked, as the worker of release 0.7 did."""
    origin = pa.Table.from_pylist([{"ts": NOW_US, "device": "odd", "epoch": 1, "seq": 1, "row": 0}], READINGS)
    columns = {name: [value] for name, value in values.items()}
    lake.write({table: pa.table({"ts": origin["ts"], **columns, **{name: origin[name] for name in PROVENANCE}})})


def send_notes(worker, codes, texts):
    """Send a batch with one row for each code, which chooses one of `texts`."""
    columns = [timestamp_column("ts", [NOW_US] * len(codes)), dictionary_column("note", codes, texts)]
    worker.send_columns("odd", "notes", columns)


def list_warnings(lake):
    watch = ViewWatch(lake)
    watch._check_once()
    return [notice["text"] for notice in watch.list_notices() if notice["kind"] == "stream"]


class TestOwners:
    def test_stream_with_a_taken_name_becomes_a_dead_letter_that_names_the_owner(self, lake, worker):
        lake.write({"prices": PRICES, DEVICES: SITE})
        register_job(lake, build_job("plant", "view", sums=HOURLY))
        tables = lake.snapshot().tables
        for stream in ("Prices", "SUMS", *map(str.title, STATE_TABLES)):
            worker.send("odd", stream, FREE)
        worker.drain()

        loaded, view, *own = worker.list_reasons()
        assert "table prices belongs to a user, who created it with `edgewater lake load`" in loaded
        assert "table sums is a query of job plant" in view
        assert ["which is Edgewater's own; rename the stream" in reason for reason in own] == [True] * len(STATE_TABLES)
        assert {*lake.snapshot().tables} == {*tables, "dead_letters"}
        assert query(lake, "FROM prices") == [("day", 0.25)]

    def test_prefix_of_our_tables_is_free(self, lake, worker):
        worker.send("odd", "edgewater_seen", FREE)
        worker.drain()
        assert query(lake, "SELECT price FROM edgewater_seen") == [(0.0,)]
        assert query(lake, "FROM devices") == []
        drop_table(lake, "edgewater_seen")

    def test_table_that_is_loaded_in_place_of_a_stream_is_closed_at_once(self, lake, worker):
        for _ in range(2):
            worker.send("odd", "prices", FREE)
            worker.drain()
        drop_table(lake, "prices")
        lake.write({"prices": PRICES})
        worker.send("odd", "prices", FREE)
        worker.drain()
        assert query(lake, "FROM prices") == [("day", 0.25)]

    def test_table_that_is_loaded_during_a_micro_batch_gets_no_rows(self, lake, worker, monkeypatch):
        record = worker.writer.micro_batch_size.record

        def load_after_the_steps(work):
            if "prices" not in lake.snapshot().tables:
                lake.write({"prices": PRICES})
            record(work)

        monkeypatch.setattr(worker.writer.micro_batch_size, "record", load_after_the_steps)
        worker.send("odd", "prices", FREE)
        worker.drain()
        assert query(lake, "FROM prices") == [("day", 0.25)]
        assert len(worker.list_reasons()) == 1

    def test_replay_is_refused_until_the_name_is_free(self, lake, worker, run):
        lake.write({"prices": PRICES})
        worker.send("odd", "prices", FREE)
        worker.drain()
        assert run("dead-letters", "replay", "--all")[0] == 1
        assert query(lake, "FROM prices") == [("day", 0.25)]
        drop_table(lake, "prices")
        assert run("dead-letters", "replay", "--all")[0] == 0
        assert query(lake, "SELECT device, price FROM prices") == [("odd", 0.0)]

    def test_stream_that_shares_the_table_of_a_step_is_stored_with_a_warning(self, lake, worker):
        register_job(lake, add_step(build_job(), "prices"))
        lake.write({"prices": PRICES})
        worker.send("odd", "prices", FREE)
        worker.drain()
        assert query(lake, "SELECT price FROM prices") == [(0.0,), (0.25,)]
        (notice,) = worker.guard.list_notices()
        assert "device odd sends a stream prices" in notice["text"]
        worker.clock.advance(SHARED_WARNING_S)
        assert worker.guard.list_notices() == []

    def test_stream_that_hides_a_view_is_named_and_leaves_device_readings_whole(self, lake, worker):
        lake.write({"readings": readings(2), DEVICES: SITE})
        register_job(lake, build_job(sites="SELECT ts, site FROM device_readings"))
        worker.send("odd", "devices", FREE)
        worker.drain()
        refresh(lake)
        assert query(lake, "SELECT price FROM devices") == [(0.0,)]
        for table in ("device_readings", "sites"):
            assert query(lake, f"SELECT site FROM {table}") == [("elm",)] * 2
        (warning,) = list_warnings(lake)
        assert "the stream devices of device odd hides the built-in view devices" in warning
        drop_table(lake, "devices")
        assert list_warnings(lake) == []


class TestLimits:
    def test_batch_that_exceeds_the_columns_of_stored_and_uncommitted_rows_becomes_a_dead_letter(self, lake, worker):
        def send_tags(first, after):
            worker.send("odd", "tags", {f"tag_{number}": 1.0 for number in range(first, after)})

        send_tags(0, 250)
        worker.drain()
        free = COLUMNS_MAX - len(PROVENANCE) - 1
        for first, after in [(250, 500), (500, 750), (750, free + 1), (750, free), (0, 10)]:
            send_tags(first, after)
        worker.send("good", "readings", {"name": "t", "value": 1.0})
        worker.drain()

        (reason,) = worker.list_reasons()
        assert f"columns of table tags of {COLUMNS_MAX + 1} exceeds its limit of {COLUMNS_MAX}" in reason
        assert query(lake, "SELECT seq FROM tags") == [(1,), (2,), (3,), (5,), (6,)]
        assert query(lake, "SELECT device FROM readings") == [("good",)]
        assert worker.writer.counts.transactions == 2  # No micro-batch had to be repeated in parts.

    def test_micro_batch_that_is_too_large_for_a_commit_is_written_in_parts(self, lake, worker, monkeypatch):
        monkeypatch.setattr("lake.transaction_log.records.RECORD_BYTES_MAX", 8000)
        for number in range(6):
            worker.send("odd", f"tags_{number}", {f"{letter}{'x' * 100}": 1.0 for letter in "abcd"})
        worker.drain()
        assert [lake.snapshot().rows(f"tags_{number}") for number in range(6)] == [1] * 6
        assert worker.writer.counts.transactions > 1

        worker.send("good", "readings", {"name": "t", "value": 1.0})
        worker.drain()
        assert worker.writer.micro_batch_size.start_micro_batch() is None

    def test_batch_whose_repeated_text_would_exhaust_the_memory_becomes_a_dead_letter(self, lake, worker):
        texts = ("short", "ü" * 32_000)
        send_notes(worker, [1] * 1100, texts)
        send_notes(worker, [1] + [0] * 1099, texts)
        worker.send("good", "readings", {"name": "t", "value": 1.0})
        worker.drain()

        (reason,) = worker.list_reasons()
        assert "the repeated texts of its 1,100 rows take 70,400,000 bytes" in reason
        assert query(lake, "SELECT seq, count(*), max(length(note)) FROM notes GROUP BY seq") == [(2, 1100, 32_000)]
        assert query(lake, "SELECT device FROM readings") == [("good",)]

    @pytest.mark.parametrize("rows", [100, 400], ids=["known layout", "large body"])
    def test_batches_whose_texts_fit_only_one_by_one_are_written_in_parts(self, lake, worker, monkeypatch, rows):
        monkeypatch.setattr("stream_jobs.worker.writing.lake_writer.MICRO_BATCH_TEXT_BYTES_MAX", 2 * rows * 1000)
        for _ in range(8):
            send_notes(worker, [0] * rows, ("x" * 1000,))
        worker.drain()

        assert query(lake, "SELECT seq, count(*) FROM notes GROUP BY seq") == [(seq, rows) for seq in range(1, 9)]
        assert worker.writer.counts.transactions == 4

    def test_dropped_table_no_longer_counts_towards_the_limit(self, lake, worker, monkeypatch):
        monkeypatch.setattr("stream_jobs.worker.writing.lake_writer.TABLES_MAX", 1)
        worker.send("odd", "junk", FREE)
        worker.drain()
        drop_table(lake, "junk")
        worker.send("good", "air", {"co2": 1.0})
        worker.drain()
        assert query(lake, "SELECT co2 FROM air") == [(1.0,)]

    def test_tables_of_streams_leave_room_for_the_table_of_a_step(self, lake, monkeypatch):
        monkeypatch.setattr("stream_jobs.worker.writing.lake_writer.TABLES_MAX", 1)
        write_as_before(lake, "junk")
        job = Job("plant")
        job.step(stream="readings", table="copies")(lambda rows: rows)
        with closing(StreamWorker(lake, job=job)) as worker:
            worker.send("good", "readings", {"name": "t", "value": 1.0})
            worker.drain()
        assert query(lake, "SELECT value FROM copies") == [(1.0,)]


class TestEarlierLakes:
    def test_rows_of_a_stream_count_neither_as_the_registry_nor_as_alarms(self, lake, worker, run):
        lake.write({"readings": readings(2)})
        write_as_before(lake, DEVICES, site="oak")
        write_as_before(lake, ALARMS, state="raised")
        assert read_registry(lake.snapshot()) == {}
        assert query(lake, "SELECT device, site FROM devices") == [("pi4", None)]
        assert list_alarms(lake.snapshot(), datetime.fromtimestamp(0, UTC)) == []
        with pytest.raises(RetryError, match=f"run `edgewater lake drop {DEVICES}`"):
            lake.write({DEVICES: SITE})
        worker.send("odd", DEVICES, FREE)
        worker.drain()
        assert "Edgewater's own" in worker.list_reasons()[0]

        assert len(list_warnings(lake)) == 2
        assert run("lake", "maintain", "--once")[0] == 0
        status, output = run("lake", "doctor")
        assert status == 1
        for table in (DEVICES, ALARMS):
            assert f"the stream {table} of device odd has created Edgewater's own table" in output
            assert run("lake", "drop", table, "--yes") == (0, f"dropped table {table} with its 1 row\n")

        lake.write({DEVICES: SITE, ALARMS: pa.Table.from_pylist([{"alarm": 1, "changed_at": NOW_US}], SCHEMA)})
        assert query(lake, "SELECT device, site FROM devices") == [("pi4", "elm")]
        assert query(lake, f"SELECT alarm FROM {ALARMS}") == [(1,)]
        assert run("lake", "doctor")[0] == 0

    def test_erasure_reaches_the_rows_of_an_ignored_table(self, lake, run):
        write_as_before(lake, DEVICES, site="oak")
        assert run("devices", "erase", "odd", "--yes")[0] == 0
        assert lake.snapshot().with_usurped_tables().rows(DEVICES) == 0

    def test_drop_keeps_our_rows_in_a_table_that_a_stream_has_entered(self, lake, run):
        lake.write({"edgewater_sent": pa.table({"id": ["ours"]})})
        write_as_before(lake, "edgewater_sent", id="forged")
        assert "of device odd has added rows to Edgewater's own table" in run("lake", "doctor")[1]
        assert run("lake", "drop", "edgewater_sent", "--yes")[0] == 0
        assert query(lake, "SELECT id FROM edgewater_sent") == [("ours",)]
        assert run("lake", "doctor")[0] == 0

    def test_drop_gives_a_job_its_view_back(self, lake, run):
        lake.write({"readings": readings(2)})
        register_job(lake, build_job("plant", "view", sums=HOURLY, totals="SELECT total FROM sums"))
        expected = query(lake, "FROM totals"), list_kinds(lake)
        write_as_before(lake, "sums", total=-1.0)
        assert "the stream sums of device odd hides the view sums of job plant" in run("lake", "doctor")[1]
        assert run("lake", "drop", "sums", "--yes")[0] == 0
        assert (query(lake, "FROM totals"), list_kinds(lake)) == expected

    @pytest.mark.parametrize("is_stream_faster", [False, True])
    def test_replace_repairs_a_loaded_table_and_closes_it(
        self, lake, worker, run, tmp_path, monkeypatch, is_stream_faster
    ):
        lake.write({"prices": PRICES})
        register_job(lake, build_job(doubled="SELECT 2 * price AS price FROM prices"))
        write_as_before(lake, "prices", **FREE)
        refresh(lake)
        assert "note: table prices has rows of the stream prices of device odd" in run("lake", "doctor")[1]

        transact = reloading.transact

        def create_table_first(commits, *arguments):
            monkeypatch.setattr(reloading, "transact", transact)
            write_as_before(commits, "prices", price="free")
            transact(commits, *arguments)

        if is_stream_faster:
            monkeypatch.setattr(reloading, "transact", create_table_first)
        file = tmp_path / "prices.csv"
        file.write_text("tariff,price\nday,0.5\n")
        assert run("lake", "load", "prices", str(file), "--replace")[0] == 0

        worker.send("odd", "prices", FREE)
        worker.drain()
        refresh(lake)
        assert query(lake, "FROM prices") == [("day", 0.5)]
        assert query(lake, "FROM doubled") == [(1.0,)]

    def test_replace_spares_the_table_of_a_stream_to_which_a_user_has_added_rows(self, lake, run, tmp_path):
        write_as_before(lake, "prices", **FREE)
        lake.write({"prices": PRICES})
        file = tmp_path / "prices.csv"
        file.write_text("tariff,price\nday,0.5\n")
        status, output = run("lake", "load", "prices", str(file), "--replace")
        assert status != 0
        assert "table prices holds device data" in output
        assert query(lake, "SELECT price FROM prices") == [(0.0,), (0.25,)]
