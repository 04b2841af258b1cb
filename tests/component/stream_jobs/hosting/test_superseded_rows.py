"""Test that a changed InfluxDB point replaces its earlier value, from the request to the lake."""

import random
from contextlib import closing

import pytest

from edgewater.protocol.wire import decode_columns
from edgewater.system.clock import SystemClock
from lake.commits import open_commits
from stream_jobs.checkpoints.restore import try_decode_header
from stream_jobs.hosting import superseded_rows
from stream_jobs.ingest.mappings import superseded_list
from stream_jobs.ingest.mappings.superseded_list import SupersededList, Supersession
from stream_jobs.jobs.arrow_columns import build_arrow_table, build_batch
from tests.unit.stream_jobs.ingest.mappings.http_source.test_source import Harness

AT_S = 1_767_319_445
ENTRY = Supersession("mapping.influx", "a", "m.v", AT_S * 10**6, 1.0, 2.0)


class Site:
    """A mapping service, and a lake that gets the rows of the log only when `commit()` is called."""

    def __init__(self, folder, harness, lake):
        self._folder = folder
        self._harness = harness
        self._lake = lake
        self._received_us = SystemClock().time_us() - 3600 * 10**6
        self.log = []

    def write(self, *lines, mapping="influx"):
        self._harness.send(mapping, "\n".join(lines).encode())
        self._harness.serve_turns()
        self._received_us += 2 * 10**6
        queue = self._harness.log_writer.queue
        for number in queue.entries:
            header, body = try_decode_header(queue[number].encode_message())
            batch = build_batch(header, decode_columns(header, body), self._received_us)
            rows = build_arrow_table([batch], {column.name: column.type for column in batch.columns})
            self.log.append({header.stream: self._lake.check(header.stream, rows)})
        self._harness.store()

    def commit(self, count=None):
        for tables in self.log[:count]:
            self._lake.commit(self._lake.prepare(tables))
        del self.log[:count]
        self._lake.publish()

    def maintain(self):
        return superseded_rows.SupersededRowDeleter(self._lake, self._folder).step()

    def read(self, table="readings"):
        rows = self._lake.snapshot().query(f"SELECT device, name, epoch(ts) - {AT_S}, value FROM {table} ORDER BY ALL")
        return [tuple(row.values()) for row in rows.dicts()]

    def read_values(self):
        return [value for *_, value in self.read()]


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(superseded_list, "PASS_INTERVAL_S", 0)
    mappings = dict.fromkeys(
        ["influx", "other"], 'format = "influx"\ndevice = "{field:tags.host}"\nignore = ["tags.x"]'
    )
    with (
        closing(Harness(tmp_path, mappings, run_dir=str(tmp_path))) as harness,
        open_commits(str(tmp_path / "lake"), create=True) as lake,
    ):
        yield Site(tmp_path, harness, lake)


def test_lake_ends_with_the_last_value_of_each_field_as_in_influxdb(site, tmp_path):
    choices = random.Random(1)
    expected = {}
    for _ in range(2):
        for _ in range(2):
            lines = []
            for _ in range(30):
                host, second = choices.choice("ab"), choices.randrange(3)
                fields = {name: choices.choice([1, 2, "01", "idle"]) for name in choices.sample("uvw", 2)}
                text = ",".join(f"{name}={value!r}".replace("'", '"') for name, value in fields.items())
                lines.append(f"m,host={host} {text} {AT_S + second}")
                expected |= {(host, f"m.{name}", second): value for name, value in fields.items()}
            site.write(*lines)
        site.commit(len(site.log) - 1)
        site.maintain()

    site.commit()
    site.maintain()
    rows = sorted((*point, value) for point, value in expected.items())
    assert site.read() == [(*point, 1 if value == "01" else value) for *point, value in rows if value != "idle"]
    assert site.read("readings_text") == [row for row in rows if isinstance(row[-1], str)]
    with closing(SupersededList(tmp_path)) as superseded:
        assert not superseded.start_pass(1)


def test_value_stays_until_its_successor_is_in_the_lake_and_after_a_repeated_pass(site, monkeypatch):
    monkeypatch.setattr(SupersededList, "remove", lambda *_: None)  # As if each pass ended with a crash.
    monkeypatch.setattr(superseded_rows, "_BLOCKING_PASSES_MAX", 0)
    for value in (1, 2, 1):
        site.write(f"m,host=a v={value} {AT_S}")

    for value in (1, 2, 1):
        site.commit(1)
        site.maintain()
        assert site.read_values() == [value]
    assert site.maintain() is None


def test_equal_values_of_another_mapping_and_of_another_series_stay(site):
    site.write(f"m,host=a v=1 {AT_S}", mapping="other")
    site.write(f"m,host=a,x=1 v=1 {AT_S}", f"m,host=a,x=2 v=1 {AT_S}")
    site.write(f"m,host=a,x=1 v=2 {AT_S}")
    site.write(f"m,host=a,x=2 v=3 {AT_S}", mapping="other")
    site.commit()

    assert site.maintain() == "deleted 1 superseded row of InfluxDB points"
    assert site.read_values() == [1, 1, 2, 3]


def test_list_allows_one_pass_a_minute_and_is_bounded(tmp_path, monkeypatch):
    monkeypatch.setattr(superseded_list, "ENTRIES_MAX", 2)
    monkeypatch.setattr(superseded_list, "PASSES_MAX", 2)
    with closing(SupersededList(tmp_path)) as superseded:
        assert superseded.add([ENTRY] * 3) == 1
        sizes = [len(superseded.start_pass(second * 10**6)) for second in (60, 119, 9000, 9060)]
    assert sizes == [2, 0, 2, 0]


def test_erased_device_leaves_no_trace_in_the_list(tmp_path):
    with closing(SupersededList(tmp_path)) as mapping, closing(SupersededList(tmp_path)) as command:
        mapping.add([ENTRY, ENTRY._replace(device="secret")])
        command.erase_device("secret")

        assert not any(b"secret" in path.read_bytes() for path in tmp_path.iterdir())
        assert [entry.change for entry in command.start_pass(10**9)] == [ENTRY]
