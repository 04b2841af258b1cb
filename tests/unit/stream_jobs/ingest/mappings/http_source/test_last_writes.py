"""Test which lines of line protocol are skipped after a request that was answered."""

import os
import random
import subprocess
import sys
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest

from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.deletion_mark import marking_deletion
from stream_jobs.ingest.mappings.http_source import last_writes
from stream_jobs.ingest.mappings.source import Role
from tests.unit.stream_jobs.ingest.mappings.http_source.test_source import MAPPINGS, Harness, expect_rows, make_lines

SCOPE = ("write", "s")


@pytest.fixture
def harness(tmp_path):
    with closing(Harness(tmp_path)) as harness:
        yield harness


def is_unchanged(memory, line, now_s=0.0):
    return bool(memory.record(SCOPE, [(1, line.encode())], now_s).unchanged)


def test_poller_that_sends_all_hours_each_time_stores_each_once(harness):
    statuses = [harness.call("influx", make_lines(range(hours))).status for hours in range(1, 7)]
    assert (statuses, harness.rows) == ([204] * 6, expect_rows(range(6)))


@pytest.mark.parametrize("has_bad_line", [False, True])
def test_value_that_changes_back_is_stored_again(harness, has_bad_line):
    for number, value in enumerate((1, 1, 2, 1, 1)):
        bad_line = b"\nbad %d" % number if has_bad_line else b""
        harness.call("influx", b"m,host=a v=%d 1767319445" % value + bad_line)
    assert (harness.rows, len(harness.letters)) == (expect_rows([1, 2, 1]), 5 * has_bad_line)


def test_retry_of_a_rejected_request_is_stored_once_although_its_point_has_changed(harness):
    for value in (1, 2, 1, 2):
        harness.call("influx", b"m,host=a v=%d 1767319445\nbad 1767319445" % value)
    assert (harness.rows, len(harness.letters)) == (expect_rows([1, 2]), 1)


def test_equal_pulses_count_without_a_time_at_other_times_and_with_other_tags(harness):
    for _ in range(2):
        harness.call("influx", b"m,host=a v=1\nm,host=a v=1")
    harness.call("influx", b"m,host=a v=1 1767319445\nm,host=a v=1 1767319446\nm,host=b v=1 1767319445")
    assert harness.rows == expect_rows([1] * 6) + Counter([("b", "m.v", 1)])


def test_late_retry_of_an_unanswered_request_does_not_count_as_the_last_write(harness):
    first, second = (b"m,host=a v=%d 1767319445" % value for value in (1, 2))
    harness.time_out("influx", first)
    for body in (second, first, second):
        harness.call("influx", body)
    assert harness.rows == expect_rows([1, 2])


def test_lines_are_stored_again_after_an_edit_of_their_mapping_only(harness):
    harness.call("influx", make_lines([1]))
    harness.call("other", make_lines([1]))
    edited = harness.text.replace("other-{", "new-{")
    harness.service._sources.set_mappings(parse_mappings(Path("m.toml"), edited))

    harness.call("influx", make_lines([1]))
    harness.call("other", make_lines([1]))
    assert harness.rows == Counter((device, "m.v", 1) for device in ("a", "other-a", "new-a"))


def test_points_are_forgotten_while_another_service_owns_the_mapping(harness):
    harness.call("influx", make_lines([1]))
    for role in (Role.STANDBY, Role.OWNER):
        harness.http.set_roles(dict.fromkeys(harness.http.handlers, role))

    harness.call("influx", make_lines([1]))
    assert harness.rows == expect_rows([1, 1])


def test_skipped_line_is_a_sign_of_life(harness, monkeypatch):
    harness.call("influx", make_lines([1]))
    seen = []
    monkeypatch.setattr(harness.http.handlers["influx"], "_on_devices_seen", seen.append)

    harness.call("influx", make_lines([1]))
    assert [dict(activity.rows) for activity in seen] == [{"a": 0}]


def test_line_is_unchanged_exactly_if_it_last_wrote_all_of_its_fields():
    choices = random.Random(1)
    memory = last_writes.LastWrites()
    written = {}
    for _ in range(3000):
        point = (choices.choice(["m", "m,t=1", r"m,t=a\ b", r"m,t=a\ c"]), choices.choice([10, 20]))
        names = choices.sample(["a", "b", r"c\,d", r"e\=f\ g"], choices.choice([1, 1, 2]))
        fields = ",".join(name + "=" + choices.choice(["1", '"x, a=\\" 5"']) for name in names)

        expected = all(written.get((point, name)) == fields for name in names)
        assert is_unchanged(memory, f"{point[0]} {fields} {point[1]}") == expected
        written.update({(point, name): fields for name in names})


def test_line_is_remembered_for_two_days_after_it_was_last_sent():
    memory = last_writes.LastWrites()
    results = []
    for now_s in (0, 170_000, 340_000, 513_000):
        memory.forget_oldest(now_s)
        results.append(is_unchanged(memory, "m v=1 10", now_s))
    assert results == [False, True, True, False]


@pytest.mark.parametrize(("limit", "value"), [("LINES_MAX", 2), ("FIELD_BYTES_MAX", 6)])
def test_oldest_lines_are_forgotten_beyond_a_limit(monkeypatch, limit, value):
    monkeypatch.setattr(last_writes, limit, value)
    memory = last_writes.LastWrites()
    results = [is_unchanged(memory, f"m v=1 {time}") for time in (10, 20, 30, 20, 10)]
    assert results == [False, False, False, True, False]


@pytest.mark.parametrize("first", ["m a=1 10", "m =1 10", "m a=1,b=1 10"])
def test_lines_that_share_a_point_are_all_forgotten(first):
    memory = last_writes.LastWrites()
    for line in (first, "m c=1,d=1 10"):
        is_unchanged(memory, line)

    memory.forget_oldest(last_writes.REMEMBERED_S)
    assert not is_unchanged(memory, first, last_writes.REMEMBERED_S)


def test_each_field_is_stored_exactly_when_its_value_changes(harness):
    choices = random.Random(2)
    values = {}
    expected = Counter()
    for _ in range(30):
        lines = []
        for _ in range(20):
            timestamp = 1_767_319_445 + choices.randrange(12)
            names = choices.sample(["a", "b", "ab", "c", "d"], choices.choice([1, 1, 2, 3]))
            fields = {name: choices.randrange(2) for name in names}
            lines.append(f"m,host=a {','.join(f'{name}={value}' for name, value in fields.items())} {timestamp}")
            for name, value in fields.items():
                expected["a", f"m.{name}", value] += values.get((timestamp, name)) != value
                values[timestamp, name] = value

        harness.call("influx", "\n".join(lines).encode())
        assert harness.rows == expected


def test_unchanged_field_still_names_the_device_and_is_stored_for_another_one(tmp_path):
    keys = 'format = "influx"\ndevice = "{field:fields.id}"\nignore = ["id"]'
    with closing(Harness(tmp_path, {"influx": keys})) as harness:
        for fields in (b'id="a",v=1,w=1', b'id="a",v=1,w=2', b'id="b",v=1,w=2'):
            harness.call("influx", b"m %b 1767319445" % fields)
    assert harness.rows == Counter(
        [("a", "m.v", 1), ("a", "m.w", 1), ("a", "m.w", 2), ("b", "m.v", 1), ("b", "m.w", 2)]
    )


def test_field_of_a_malformed_line_is_stored_when_it_comes_again(harness):
    for fields in (b"v=1,w=oops", b"v=1"):
        harness.call("influx", b"m,host=a %b 1767319445" % fields)
    assert harness.rows == expect_rows([1])


def run_service(folder, stored, *, in_flight=(), stops=True, mappings=MAPPINGS):
    """Return the rows that one process stores."""
    with closing(Harness(folder, mappings, run_dir=str(folder))) as harness:
        harness.call("influx", make_lines(stored))
        if in_flight:
            harness.time_out("influx", make_lines(in_flight))
        if stops:
            harness.http.send_acknowledgements()
        harness.http.close()
    return harness.rows


def test_durable_points_outlast_an_orderly_stop_only(tmp_path):
    assert run_service(tmp_path, [1], in_flight=[2]) == expect_rows([1])
    assert run_service(tmp_path, [1, 2]) == expect_rows([2])
    assert run_service(tmp_path, [1, 2, 3], stops=False) == expect_rows([3])
    assert run_service(tmp_path, [1]) == expect_rows([1])


@pytest.mark.parametrize("event", ["deletion", "edit", "partner", "damage"])
def test_saved_points_are_not_used_if_they_may_be_stale(tmp_path, event):
    run_service(tmp_path, [1])
    mappings = dict(MAPPINGS)
    match event:
        case "deletion":
            with marking_deletion(tmp_path):
                pass
        case "edit":
            mappings["influx"] += '\nignore = ["w"]'
        case "partner":
            (tmp_path / "mapping.had-partner").touch()
        case "damage":
            (tmp_path / "mapping.last-writes").write_bytes(b"\x83")
    assert run_service(tmp_path, [1], mappings=mappings) == expect_rows([1])


def test_deleted_readings_can_be_sent_again(tmp_path):
    with closing(Harness(tmp_path, run_dir=str(tmp_path))) as harness:
        with marking_deletion(tmp_path):
            harness.call("influx", make_lines([1]))
        for _ in range(2):
            harness.call("influx", make_lines([1]))
    assert harness.rows == expect_rows([1, 1])


def test_another_process_gives_a_point_the_same_keys():
    lines = [(1, b"m a=1 10"), (2, b"m b=1 10")]
    memory = last_writes.LastWrites()
    memory.record(SCOPE, lines, 0.0)

    code = f"import {last_writes.__name__} as w; m = w.LastWrites(); m.record({SCOPE}, {lines}, 0.0)"
    command = [sys.executable, "-c", f"{code}; print(m.list_saved(0.0))"]
    output = subprocess.check_output(command, env=os.environ | {"PYTHONHASHSEED": "7"}, text=True)
    assert output.strip() == str(memory.list_saved(0.0))
