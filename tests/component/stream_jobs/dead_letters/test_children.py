"""A gateway's children in a real lake: dead letters, replay, erasure, completeness, late rows and retention."""

from collections.abc import Sequence
from pathlib import Path

import pytest
from msgspec.structs import replace

import lake
from edgewater.cli.main import main
from edgewater.protocol import wire
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.wire import GapReason
from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.devices.completeness import read_lake_status
from lake.tables.staging import PositionUpdate
from stream_jobs.engine.registration import register_job
from stream_jobs.jobs.append_buffer import AppendBuffer
from stream_jobs.jobs.loader import load_job
from stream_jobs.worker.positions.position_updates import build_position_updates
from stream_jobs.worker.positions.resume_position import AssignedPartition
from stream_jobs.worker.rows.dead_letter_rows import build_dead_letter_rows
from stream_jobs.worker.rows.decoding import reject_record
from stream_jobs.worker.rows.micro_batch import PhaseTimer, process_micro_batch
from tests.support.data.child_batches import children_message
from tests.support.fakes.worker_fakes import ALL_MINE, NOW_US, epoch, readings_message, records_of

JOB = """
from edgewater import Job

job = Job("checked")

@job.step(stream="readings", table="checked")
def check(rows):
    if max(rows["value"].to_pylist()) > {limit}:
        raise ValueError("too high")
    return rows.select(["device", "value"])
"""


class Site:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        lake.open(folder / "lake", create=True).close()

    def write_job(self, limit: int) -> Path:
        file = self.folder / "checked.py"
        file.write_text(JOB.format(limit=limit))
        return file

    def land(self, messages: Sequence[bytes], job_file: Path | None = None) -> None:
        """Store the messages as the first micro-batch of a worker would."""
        job = load_job(job_file) if job_file else load_job()
        dedup = PartitionDedup(0, ALL_MINE)
        with open_commits(self.folder / "lake") as commits:
            records = {0: records_of(0, messages)}
            result = process_micro_batch(job, {0: dedup}, records, PhaseTimer(), AppendBuffer(commits.check))
            positions = build_position_updates([AssignedPartition(0, dedup, 0, "", 0)], job.name, PositionUpdate)
            commits.commit(commits.prepare(result.appends, positions, with_minutes=True))
            commits.publish()

    def store_as_too_new(self, message: bytes) -> None:
        """Store the dead letter that a worker of ce631682 makes of a batch of children."""
        reason = "body of version 3; this program knows 1 and 2: upgrade it, then replay"
        letter = reject_record(records_of(0, [message], 9)[0], reason, wire.parse_message_header(message))
        with lake.open(self.folder / "lake") as here:
            here.commit({"dead_letters": build_dead_letter_rows([letter])})

    def run(self, *words: str | Path) -> int:
        return main([*map(str, words), "--dir", str(self.folder)])

    def query(self, sql: str) -> list[tuple[object, ...]]:
        with lake.open(self.folder / "lake") as here:
            return [tuple(row.values()) for row in here.query(sql).dicts()]

    def list_devices(self, table: str) -> list[object]:
        return [device for (device,) in self.query(f"SELECT device FROM {table} ORDER BY device")]


@pytest.fixture
def site(tmp_path: Path) -> Site:
    return Site(tmp_path)


def test_failing_step_makes_a_letter_for_each_bad_child_which_is_erased_or_replayed_alone(site: Site) -> None:
    site.land([children_message("gw1", 1, ["a", "secret", "c"], [1, 500, 600])], site.write_job(100))
    assert site.list_devices("checked") == ["gw1~a"]
    assert site.list_devices("dead_letters") == ["gw1~c", "gw1~secret"]
    assert site.run("devices", "erase", "gw1~secret", "--yes") == 0
    assert [b"secret" in payload for (payload,) in site.query("SELECT payload FROM dead_letters")] == [False]
    for _ in range(2):
        assert site.run("dead-letters", "replay", "--all", "--jobs", site.write_job(1000)) == 0
    assert site.query("FROM checked ORDER BY device") == [("gw1~a", 1), ("gw1~c", 600)]


def test_replay_finds_the_letters_of_a_job_that_was_renamed(site: Site) -> None:
    site.land([children_message("gw1", 1, ["a"])], site.write_job(100))
    file = site.write_job(1000)
    with open_commits(site.folder / "lake") as commits:
        register_job(commits, load_job(file))
    assert site.run("jobs", "rename", "checked", "verified") == 0
    file.write_text(file.read_text().replace('Job("checked")', 'Job("verified")'))
    assert site.run("dead-letters", "replay", "--all", "--jobs", file) == 0
    assert site.list_devices("checked") == ["gw1~a"]


@pytest.mark.parametrize(
    ("erased", "left", "remark"),
    [
        ("gw1~a", ["gw1", "gw1~b", "gw1~b"], "its rows, which a replay drops, in 1 dead letter of gw1"),
        ("gw1", ["gw1~a", "gw1~a", "gw1~b", "gw1~b"], "gw1 is the gateway of 2 children, whose rows stay"),
    ],
)
def test_erasing_one_device_leaves_the_others_in_the_tables_and_in_a_shared_letter(
    site: Site, capsys: pytest.CaptureFixture[str], erased: str, left: list[str], remark: str
) -> None:
    site.land([readings_message("gw1", 1, rows=1), children_message("gw1", 2, ["a", "b"])])
    site.store_as_too_new(children_message("gw1", 3, ["a", "b"]))
    assert site.run("devices", "erase", erased, "--yes") == 0
    assert remark in capsys.readouterr().out
    assert site.run("dead-letters", "replay", "--all") == 0
    assert (site.list_devices("readings"), site.list_devices("dead_letters")) == (left, [])


def test_replay_of_a_batch_that_is_stored_already_adds_no_row(site: Site) -> None:
    message = children_message("gw1", 1, ["a", "b"])
    site.land([message])
    site.store_as_too_new(message)
    assert site.run("dead-letters", "replay", "--all") == 0
    assert (site.list_devices("readings"), site.list_devices("dead_letters")) == (["gw1~a", "gw1~b"], [])


def test_batch_with_a_bad_body_is_the_gateways_letter_and_the_next_is_stored(site: Site) -> None:
    bad = wire.encode_batch(b"noise", device="gw1", epoch=epoch(), seq=1, rows=1, stream="readings", children=True)
    site.land([bad, children_message("gw1", 2, ["a"])])
    assert (site.list_devices("readings"), site.list_devices("dead_letters")) == (["gw1~a"], ["gw1"])
    assert site.run("dead-letters", "replay", "--all") == 1


def test_late_row_counts_in_its_own_minute_and_child(site: Site) -> None:
    day_us = 86_400_000_000
    late = children_message("gw1", 2, ["b"], [7], NOW_US - day_us)
    site.land([children_message("gw1", 1, ["a", "b"], [1, 2]), late])
    minutes = site.query("SELECT device, sum(sum) FROM readings_1m GROUP BY device, minute ORDER BY minute, device")
    assert minutes == [("gw1~b", 7), ("gw1~a", 1), ("gw1~b", 2)]


def test_retention_expires_the_old_rows_of_children(site: Site) -> None:
    late = children_message("gw1", 2, ["a", "b"], time_us=NOW_US - 2 * 86_400_000_000)
    site.land([children_message("gw1", 1, ["a"]), late])
    with lake.open(site.folder / "lake", clock=ManualClock(NOW_US)) as here:
        here.maintain({"readings": 3600})
    assert site.list_devices("readings") == ["gw1~a"]


def test_childs_completeness_has_its_own_time_and_its_gateways_epochs_and_gaps(site: Site) -> None:
    gap = wire.encode_skip(device="gw1", epoch=epoch(), seq_first=2, seq_last=3, reason=GapReason.LOST)
    site.land([children_message("gw1", 1, ["a", "b"]), gap, children_message("gw1", 4, ["a"], time_us=NOW_US + 10**6)])
    with open_commits(site.folder / "lake") as commits:
        devices = {device.device: device for device in read_lake_status(commits).devices}
    assert [[item.acknowledged for item in devices[name].epochs] for name in ("gw1~a", "gw1~b")] == [[4], [4]]
    assert [*devices["gw1~b"].missing_rows] == ["lost"]
    assert (devices["gw1~a"].complete_until - devices["gw1~b"].complete_until).total_seconds() == 1


def test_child_can_be_named_and_retired_but_not_replaced(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    site.land([children_message("gw1", 1, ["a", "b"])])
    assert site.run("devices", "set", "gw1~a", "name=Kitchen") == 0
    assert site.run("devices", "replace", "gw1~a", "--yes") == 1
    assert "is a child of gw1, and has no certificate to replace" in capsys.readouterr().err
    assert site.run("devices", "remove", "gw1~a", "--yes") == 0
    rows = site.query("SELECT device, device_name, expected FROM device_readings ORDER BY device")
    assert [row[1:] for row in rows if row[2] == "retired"] == [("Kitchen", "retired")]
    assert len(rows) == 2


def test_replay_tells_apart_letters_at_the_same_offset_of_two_logs(site: Site) -> None:
    for seq, child in enumerate(["old", "new"], 1):
        message = children_message("gw1", seq, [child])
        record = replace(records_of(0, [message])[0], append_time_ms=NOW_US // 1000 + seq)
        letter = reject_record(record, "the same reason", wire.parse_message_header(message))
        with lake.open(site.folder / "lake") as opened:
            opened.commit({"dead_letters": build_dead_letter_rows([letter])})

    assert site.run("dead-letters", "replay", "--all") == 0
    assert site.list_devices("readings") == ["gw1~new", "gw1~old"]
