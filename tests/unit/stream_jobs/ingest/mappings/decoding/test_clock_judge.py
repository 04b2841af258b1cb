"""A mapping dates a whole series by its verdict on the sender's clock, in every path of the decoder."""

import datetime as dt
import json
import tomllib
from pathlib import Path
from zoneinfo import ZoneInfo

import msgspec
import pytest

from edgewater.settings.toml_file import TomlFile
from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.decoding import time_verdicts
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.decoding.device_owners import DeviceOwners
from stream_jobs.ingest.mappings.decoding.live_times import TimeFault
from stream_jobs.ingest.mappings.definition.config import parse_document
from stream_jobs.ingest.mappings.kafka_source.earlier_times import EarlierClockJudge
from stream_jobs.ingest.mappings.owner_file import OwnerFile, read_owners
from stream_jobs.ingest.mappings.standby.election import Election, Offer, elect_owners
from stream_jobs.ingest.mappings.standby.shared_owners import SharedOwners

NOW_S = 1_773_475_200  # 14 March 2026, 08:00 UTC
SECOND_US = 1_000_000
HOUR_S = 3600
DAY_S = 86_400
BERLIN = "Europe/Berlin"
NAMED = 'time = "ts"'


def number(at_s):
    return NOW_S + at_s


def aware(at_s):
    return dt.datetime.fromtimestamp(NOW_S + at_s, dt.UTC).isoformat()


def local(at_s, zone=BERLIN):
    return dt.datetime.fromtimestamp(NOW_S + at_s, ZoneInfo(zone)).strftime("%Y-%m-%d %H:%M:%S")


def create_decoder(keys="", owners=None, zone=BERLIN):
    text = f'[[mappings]]\nname = "m"\ntopic = "t/+"\ndevice = "{{1}}"\nfields = ["v"]\n{keys}'
    (mapping,) = parse_document(TomlFile(Path("m.toml"), text, tomllib.loads(text)), project_zone=zone)
    return MessageDecoder(mapping, 65536, owners=owners)


def to_seconds(times_us):
    return [time_us // SECOND_US - NOW_S for time_us in times_us]


def encode(series):
    payloads = [json.dumps({"ts": sent, "v": index}).encode() for index, (_, sent) in enumerate(series)]
    return payloads, [(NOW_S + at_s) * SECOND_US for at_s, _ in series]


def send(decoder, series, device="d"):
    """Return the times of messages, which are pairs of a receipt and a value of `ts`. All count from NOW_S."""
    messages = zip(*encode(series), strict=True)
    return to_seconds(decoder.decode(f"t/{device}", payload, at_us)[0].time_us for payload, at_us in messages)


def date_series(series, keys="", zone=BERLIN):
    """Like `send()`. Check that all paths agree, and that a replay gives the same times."""
    owners = DeviceOwners()
    times_s = send(create_decoder(keys, owners, zone), series)
    assert send(create_decoder(keys, owners, zone), series) == times_s

    payloads, received_us = encode(series)
    general = create_decoder(keys, zone=zone)
    messages = zip(map(json.loads, payloads), received_us, strict=True)
    assert to_seconds(general.decode_value("t/d", *message)[0].time_us for message in messages) == times_s

    uniform = create_decoder(keys, zone=zone)
    columns = uniform.uniform.decode_records(["t/d"] * len(series), payloads, received_us)
    assert columns is not None or keys == NAMED
    assert (send(uniform, series) if columns is None else to_seconds(columns.times_us)) == times_s
    return times_s


@pytest.mark.parametrize(
    ("write", "keys"),
    [(number, ""), (aware, ""), (local, ""), (local, NAMED), (lambda at_s: local(at_s, "UTC"), NAMED)],
)
def test_backlog_keeps_its_times_after_two_live_messages(write, keys):
    late_s = [-30 * DAY_S, -3 * HOUR_S, -HOUR_S, -600]
    series = [(0, write(0)), (2, write(2)), *((10 + index, write(at_s)) for index, at_s in enumerate(late_s))]
    assert date_series([*series, (20, write(20))], keys) == [0, 2, *late_s, 20]


def test_live_numbers_keep_the_receipt_and_late_ones_need_a_verdict():
    assert date_series([(0, number(-600)), (1, number(-9)), (5, number(-5)), (9, number(-1))]) == [0, 1, 5, 9]


def test_uptime_that_passes_the_unix_time_is_never_right():
    series = [(at_s, NOW_S + 1000 * at_s) for at_s in range(-5, 5)] + [(9, NOW_S - 5000)]
    assert date_series(series) == [at_s for at_s, _ in series]


@pytest.mark.parametrize("write", [lambda _: aware(-HOUR_S), lambda at_s: aware(at_s - 30 * DAY_S)])
def test_clock_that_stands_or_is_weeks_behind_misdates_three_messages_once(write):
    series = [(at_s, write(at_s)) for at_s in (0, 300, 600, 900)] + [(1200, aware(1190)), (1500, aware(0))]
    times_s = date_series(series)
    assert max(times_s[:3]) < 0
    assert times_s[3:] == [900, 1200, 1500]
    assert date_series(series, NAMED)[3] < 0


@pytest.mark.parametrize(
    "pairs",
    [
        [(day * DAY_S, (day - 2) * DAY_S) for day in range(5)],
        [(step * 300, (step - 40) * DAY_S) for step in range(9)],
        [(step * 300, -(step + 9) * DAY_S) for step in range(9)],
        [(0, -HOUR_S), *((30 * DAY_S + step, step * 30) for step in range(9))],
    ],
    ids=["daily meter", "slow backlog", "newest first", "monthly upload"],
)
def test_honest_late_series_is_never_wrong(pairs):
    assert date_series([(at_s, aware(sent_s)) for at_s, sent_s in pairs]) == [sent_s for _, sent_s in pairs]


def test_repeated_message_is_no_evidence():
    decoder = create_decoder()
    assert [send(decoder, [(step * 600, aware(-HOUR_S))]) for step in range(5)] == [[-HOUR_S]] * 5


def test_winter_in_london_does_not_make_a_local_sender_utc():
    series = [(at_s, local(at_s, "Europe/London")) for at_s in (0, 5, 60 * DAY_S)]
    assert date_series(series, NAMED, "Europe/London") == [0, 5, 60 * DAY_S]


def test_another_zone_takes_over_after_ten_minutes():
    series = [(0, local(0)), (5, local(5)), *((at_s, local(at_s, "UTC")) for at_s in (100, 700, 800))]
    assert date_series(series, NAMED) == [0, 5, 100 - HOUR_S, 700 - HOUR_S, 800]


@pytest.mark.parametrize("write", [number, aware])
@pytest.mark.parametrize("days", [range(-20, 0), range(1, 20)], ids=["backlog", "forecast"])
def test_several_samples_count_together(write, days):
    payload = json.dumps([{"ts": write(day * DAY_S), "v": day} for day in days]).encode()
    times_us = [item.time_us for item in create_decoder().decode("t/d", payload, NOW_S * SECOND_US)]
    assert to_seconds(times_us) == [day * DAY_S for day in days]
    assert create_decoder().uniform.decode_array("t/d", payload, NOW_S * SECOND_US).times_us == times_us


def test_unfinished_chunk_of_the_last_release_gets_the_times_of_that_release():
    decoder = create_decoder()
    decoder.clocks = EarlierClockJudge()
    series = [(0, number(0)), (2, number(2)), (3, number(-600)), (4, aware(-8 * DAY_S)), (5, aware(-DAY_S))]
    assert send(decoder, series) == [0, 2, 3, 4, -DAY_S]


def judge_two_devices(owners):
    decoder = create_decoder(owners=owners)
    send(decoder, [(0, number(0)), (2, number(2))], "right")
    send(decoder, [(at_s, aware(-HOUR_S)) for at_s in (0, 300, 600)], "wrong")


def date_late_messages(owners):
    decoder = create_decoder(owners=owners)
    return send(decoder, [(900, number(100))], "right") + send(decoder, [(900, aware(100))], "wrong")


def test_wrong_clock_is_a_problem_that_names_the_key():
    owners = DeviceOwners()
    judge_two_devices(owners)
    decoder = create_decoder(owners=owners)
    send(decoder, [(900, aware(0))], "wrong")
    assert 'time = "ts"' in decoder.time_problems[TimeFault.WRONG].describe()


def test_verdicts_outlast_a_crash_until_their_device_is_erased(tmp_path):
    file = OwnerFile(str(tmp_path), "mapping", pytest.fail, ManualClock())
    send(create_decoder(owners=file.owners), [(0, number(0)), (2, number(2))], "first")
    file.save()
    judge_two_devices(file.owners)
    file.save()
    with (tmp_path / "mapping.time-verdicts").open("ab") as log:
        log.write(b"[17")

    file = OwnerFile(str(tmp_path), "mapping", pytest.fail, ManualClock())
    assert date_late_messages(file.owners) == date_late_messages(read_owners(tmp_path)) == [100, 900]

    file.owners.release_forgotten([{"wrong": (NOW_S + 700) * SECOND_US}], {})
    file.save()
    assert date_late_messages(read_owners(tmp_path)) == [100, 100]
    assert b"wrong" not in (tmp_path / "mapping.time-verdicts").read_bytes()


def test_standby_learns_the_verdicts_from_the_election():
    owners = DeviceOwners()
    shared = SharedOwners(owners)
    judge_two_devices(owners)
    shared.update(1.0)
    election = elect_owners({"a": Offer("a", time_verdicts=shared.offered_verdicts), "b": Offer("b")})

    standby = DeviceOwners()
    standby.verdicts.adopt(msgspec.json.decode(msgspec.json.encode(election), type=Election).time_verdicts)
    assert date_late_messages(standby) == [100, 900]


def test_verdicts_are_bounded(monkeypatch):
    monkeypatch.setattr(time_verdicts, "DEVICES_MAX", 1)
    alerts = []
    owners = DeviceOwners(alert=alerts.append)
    judge_two_devices(owners)
    assert (len(owners.verdicts.list_verdicts()), len(alerts)) == (1, 1)
