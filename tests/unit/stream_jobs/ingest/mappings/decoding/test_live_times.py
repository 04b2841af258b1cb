"""The times of live messages whose mapping has no `time` or no `timezone`, in every path of the decoder."""

import datetime as dt
import json
import re
import tomllib
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from edgewater.protocol.dead_letter_records import decode_dead_letter
from edgewater.settings.toml_file import TomlFile
from edgewater.status.ingest import MappingStatus
from edgewater.system.clock import ManualClock
from stream_jobs.dead_letters.mapped_messages import decode_letter
from stream_jobs.ingest.mappings.dead_letter_encoder import DeadLetterEncoder
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.definition.config import parse_document
from stream_jobs.ingest.mappings.message_handler import TIME_PROBLEM_S, MappingMessageHandler
from tests.support.data.mapped_rows import list_rows

NOW_S = 1_773_475_200  # 14 March 2026, 08:00 UTC
SECOND_US = 1_000_000
DAY_S = 86_400
CHICAGO = "America/Chicago"
PLAIN = 'topic = "#"\ndevice = "d"\n'
TIMED = PLAIN + 'time = "at"\n'


def parse_mapping(keys, zone=CHICAGO):
    text = f'[[mappings]]\nname = "m"\n{keys}'
    return parse_document(TomlFile(Path("m.toml"), text, tomllib.loads(text)), project_zone=zone)[0]


def format_bare(at_s, zone=CHICAGO, time_format="%Y-%m-%dT%H:%M:%S"):
    return dt.datetime.fromtimestamp(at_s, ZoneInfo(zone)).strftime(time_format)


def format_aware(at_s):
    return dt.datetime.fromtimestamp(at_s, ZoneInfo("Asia/Kolkata")).isoformat()


def decode_times(keys, value, *, zone=CHICAGO, topic="t", now_s=NOW_S):
    """Return the items' times in seconds after the receipt. Check that each fast path agrees or declines."""
    decoder = MessageDecoder(parse_mapping(keys, zone), 65536)
    payload = json.dumps(value).encode()
    received_us = now_s * SECOND_US
    items = decoder.decode_value(topic, value, received_us)
    problems = dict(decoder.time_problems)

    decoder.time_problems.clear()
    assert decoder.decode(topic, payload, received_us) == items
    assert decoder.time_problems == problems
    for columns in (
        decoder.uniform.decode_array(topic, payload, received_us),
        decoder.uniform.decode_records([topic], [payload], [received_us]),
    ):
        if columns is not None:
            assert not problems
            assert columns.times_us == [item.time_us for item in items]
            assert columns.untimed == [index for index, item in enumerate(items) if item.time_received]
    return [item.time_us // SECOND_US - now_s for item in items]


@pytest.mark.parametrize("keys", ["", 'fields = ["v"]', "scale = { v = 2 }", 'stream = "s"\ncolumns = { v = "int64" }'])
@pytest.mark.parametrize(
    ("fields", "expected_s"),
    [
        ({"ts": format_aware(NOW_S - 7 * DAY_S)}, -7 * DAY_S),
        ({"ts": format_aware(NOW_S - 400 * DAY_S)}, -400 * DAY_S),
        ({"ts": "2024-12-31T23:59:59Z"}, 0),
        ({"time": format_aware(NOW_S + 60)}, 60),
        ({"time": format_aware(NOW_S + 61)}, 0),
        ({"ts": "soon", "timestamp": format_aware(NOW_S - 9)}, -9),
        ({"ts": format_bare(NOW_S - 9, "UTC")}, 0),
        ({"ts": NOW_S - 9}, 0),
        ({"inner": {"ts": format_aware(NOW_S - 9)}}, 0),
    ],
)
def test_unnamed_time_dates_a_message_only_if_it_is_since_2025_and_has_an_offset(keys, fields, expected_s):
    assert decode_times(PLAIN + keys, {**fields, "v": 1}) == [expected_s]
    assert decode_times(f'{PLAIN}time = ""\n{keys}', {**fields, "v": 1}) == [0]


@pytest.mark.parametrize("count", [2, 8])
def test_unnamed_number_dates_each_of_several_samples(count):
    samples = [{"ts": (NOW_S - 60 * age) * 1000, "v": age} for age in range(count)]
    expected = [-60 * age for age in range(count)]

    assert decode_times(PLAIN, [*samples, {"ts": 15 * DAY_S * 1000, "v": 0}]) == [*expected, 0]
    assert decode_times(PLAIN + 'items = "data"', {"data": samples}) == expected
    assert decode_times(PLAIN, samples[1:2]) == [0]


def test_unnamed_time_around_the_items_dates_them():
    message = {"time": format_aware(NOW_S - 9), "data": [{"v": 1}, {"v": 2, "ts": format_aware(NOW_S - 5)}]}
    assert decode_times(PLAIN + 'items = "data"', message) == [-9, -5]


def test_unnamed_time_is_still_a_reading_and_does_not_date_a_preset():
    message = {"ts": format_aware(NOW_S - 9), "v": 1}
    (item,) = MessageDecoder(parse_mapping(PLAIN), 65536).decode_value("t", message, NOW_S * SECOND_US)
    assert item.texts == {"ts": message["ts"]}
    assert decode_times('preset = "number"', message, topic="sensors/a/b") == [0]


@pytest.mark.parametrize(("zone", "offset_s"), [(CHICAGO, -5 * 3600), ("Asia/Kolkata", 19_800)])
@pytest.mark.parametrize("time_format", ["", "%d.%m.%y %H:%M:%S"])
def test_bare_time_is_local_only_within_two_minutes_of_its_receipt(zone, offset_s, time_format):
    def decode(at_s, sender_zone, keys=""):
        text = format_bare(at_s, sender_zone, time_format or "%Y-%m-%d %H:%M:%S")
        keys += f'\ntime_format = "{time_format}"' if time_format else ""
        return decode_times(TIMED + keys, {"at": text, "v": 1}, zone=zone)[0]

    assert [decode(NOW_S + step_s, zone) for step_s in (-120, 120)] == [-120, 120]
    assert [decode(NOW_S + step_s, zone) - offset_s for step_s in (-121, 121)] == [-121, 121]
    assert [decode(NOW_S + step_s, "UTC") for step_s in (-1, -3600)] == [-1, -3600]
    assert decode(NOW_S, zone, 'timezone = "UTC"') == offset_s


@pytest.mark.parametrize("now_s", [NOW_S, 1_793_514_600, 1_793_518_200])  # The others are 01:30 in autumn, twice.
@pytest.mark.parametrize("direction", [1, -1])
def test_newest_bare_time_decides_for_its_message(now_s, direction):
    steps_s = [*range(-9000, 1, 900)][::direction]
    samples = [{"at": format_bare(now_s + step_s), "v": 1} for step_s in steps_s]
    assert decode_times(TIMED, samples, now_s=now_s) == steps_s
    assert decode_times(TIMED, {"at": format_bare(now_s), "v": 1}, now_s=now_s) == [0]


def test_old_sample_in_utc_that_reads_as_the_local_receipt_stays_utc():
    steps_s = [*range(-5 * 3600, 1, 3600)]
    samples = [{"at": format_bare(NOW_S + step_s, "UTC"), "v": 1} for step_s in steps_s]
    assert decode_times(TIMED, samples) == steps_s


@pytest.mark.parametrize(
    ("preset", "topic", "key"), [("tasmota", "tele/plug/SENSOR", "Time"), ("rtl_433", "rtl_433/pi/events", "time")]
)
def test_immediate_presets_use_the_receipt_only_for_a_bare_time_without_a_zone(preset, topic, key):
    def decode(time, keys=""):
        return decode_times(f'preset = "{preset}"\n{keys}', {key: time, "id": 7, "v": 1}, topic=topic)[0]

    assert decode(format_bare(NOW_S - 9, "Etc/GMT-1")) == 0
    assert decode(format_bare(NOW_S - 9), f'timezone = "{CHICAGO}"') == -9
    assert [decode(time) for time in (format_aware(NOW_S - 9), NOW_S - 9, str(NOW_S - 9))] == [-9] * 3


def create_handler(keys, clock):
    return MappingMessageHandler(parse_mapping(keys), 65536, clock, pytest.fail, DeadLetterEncoder(clock, print), print)


def send(handler, value):
    items, letters = handler.handle("t", json.dumps(value).encode(), NOW_S * SECOND_US)
    handler.report_activity()
    assert not letters
    return list_rows(items)


def list_problems(handler):
    status = MappingStatus(mappings=[{"mapping": "m", "message_problems": handler.list_problems()}])
    return [str(problem) for problem in status.find_problems("mapping") if problem.name == "m"]


@pytest.mark.parametrize("text", ["03/04/2026 08:00", "x" * 60_000, "\ud800"], ids=["date", "long", "surrogate"])
def test_unreadable_time_is_stored_once_as_a_text_beside_the_values(text):
    assert decode_times(TIMED, {"at": text, "v": 1}) == [0]

    rows = send(create_handler(TIMED + 'items = "data"', ManualClock()), {"at": text, "data": [{"v": 1}, {"w": 2}]})
    kept = text[:256].replace("\ud800", "\\ud800")
    assert rows == [("d", NOW_S * SECOND_US, *row) for row in (("v", 1), ("at", kept), ("w", 2))]


@pytest.mark.parametrize(
    ("time_format", "zone"), [("%Y-%m-%d %H:%M:%S", CHICAGO), ("%d.%m.%y %H:%M:%S", "UTC")], ids=["local", "unreadable"]
)
def test_problem_names_the_key_and_ends_by_its_advice_or_by_itself(time_format, zone):
    clock = ManualClock()
    handler = create_handler(TIMED, clock)
    for _ in range(2):
        clock.advance(TIME_PROBLEM_S - 1)
        send(handler, {"at": format_bare(NOW_S, zone, time_format), "v": 1})
    clock.advance(TIME_PROBLEM_S - 1)
    (problem,) = list_problems(handler)
    assert "'at'" in problem

    advised = create_handler(TIMED + re.search(r'time\w+ = "[^"]+"', problem)[0], clock)
    backlog = {"at": format_bare(NOW_S - 600, zone, time_format), "v": 1}
    assert send(advised, backlog) == [("d", (NOW_S - 600) * SECOND_US, "v", 1)]
    assert not list_problems(advised)

    clock.advance(1)
    assert not list_problems(handler)


def test_replay_of_a_left_out_value_gives_it_the_time_of_its_neighbors():
    samples = [{"at": format_bare(NOW_S - 900), "v": 1, "big": 1e300}, {"at": format_bare(NOW_S), "v": 2}]
    handler = MappingMessageHandler(
        parse_mapping(TIMED + "scale = { big = 1e100 }"),
        65536,
        ManualClock(),
        print,
        DeadLetterEncoder(ManualClock(), print),
        print,
    )
    _, (record,) = handler.handle("t", json.dumps(samples).encode(), NOW_S * SECOND_US)
    letter = decode_dead_letter(record)

    replayed = decode_letter(
        [parse_mapping(TIMED)],
        65536,
        topic="t",
        payload=letter.payload,
        reason=letter.reason,
        received_us=NOW_S * SECOND_US,
        enrollment=None,
    )
    assert list_rows(replayed.items) == [("d", (NOW_S - 900) * SECOND_US, "big", 1e300)]
