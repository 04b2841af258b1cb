"""Each condition of an alarm, against a plain model where rows may come in any order; and what people say of alarms."""

from __future__ import annotations

import itertools
import json
import random
import time
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest

from edgewater.cli.main import main
from edgewater_server.alarms import service
from edgewater_server.alarms.config import Rules
from edgewater_server.alarms.no_data_rules import Silences
from edgewater_server.alarms.schedules import Hours
from edgewater_server.status.device_stats import with_all_devices
from edgewater_server.status.reader import look
from lake.devices.registry import change
from lake.tables.aggregate import partials_from
from stream_jobs.presence.files import DeviceFiles
from stream_jobs.presence.tracker import Devices
from tests.property.test_following import table_of
from tests.unit.edgewater_server.alarms.test_service import HOT, ME, SILENT, Patient, Stack, readings

RULE = '[[alarms]]\nname = "rule"\nto = "me"\n'
LIMIT = RULE + 'reading = "temperature"\n'


def alarms(stack, columns="state", where="true"):
    """As the table has them."""
    snapshot = stack.lake.snapshot()
    sql = f"SELECT {columns} FROM edgewater_alarms WHERE {where} ORDER BY device, since"
    return [tuple(row.values()) for row in snapshot.query(sql).dicts()] if "edgewater_alarms" in snapshot.tables else []


def modelled(rows):
    """HOT: from the first value above 80 to the first of 75 or less, where 30 s lie between two values of that."""
    found = []
    for device, own in itertools.groupby(sorted(rows, key=lambda r: (r["device"], r["ts"])), lambda r: r["device"]):
        run = []
        for row in [*own, {"ts": None, "value": 0}]:
            if row["value"] <= 75:
                if run and run[-1] - run[0] >= timedelta(seconds=30):
                    found.append((device, run[0], row["ts"]))
                run = []
            elif row["value"] > 80 or (run and row["value"] > 75):
                run.append(row["ts"])
    return found


@pytest.mark.slow
def test_any_order_and_any_end(tmp_path, seed) -> None:
    """The alarms are those of all rows in the order of their time; who heard of one hears once how it went on."""
    chance, stack, now = random.Random(seed), Stack(tmp_path, HOT), datetime.now(UTC)
    rows = [
        {"ts": now - timedelta(seconds=10 * n), "device": f"d-{device}", "name": "temperature", "received_at": now}
        | {"value": chance.choice((95.0, 95.0, 95.0, 78.0, 20.0, float("nan"))), "epoch": 1}
        for n in range(60)
        for device in range(10)
    ]
    rows.sort(key=lambda row: row["ts"] + timedelta(seconds=chance.choice((0, 0, 0, 40, 300))))
    for seq, first in enumerate(range(0, len(rows), 60), start=1):
        stack.lake.write({"readings": table_of([{**row, "seq": seq} for row in rows[first : first + 60]])})
        stack.process = stack.started() if chance.random() < 0.3 else stack.process
        stack.process.look()
        assert alarms(stack, "device, since, until", "state != 'taken back'") == modelled(rows[: first + 60])
    told = [json.loads(line) for line in stack.told.read_text().splitlines()]
    assert len({one["id"] for one in told}) == len(told)
    assert {int(one["number"]): one["event"] for one in told} == dict(alarms(stack, "alarm, state", "told != ''"))


@pytest.mark.parametrize(
    ("condition", "values", "states"),
    [
        ('above = 80\ntimes = "3 of 5"', (90, 0, 0, 90, 0, 90), []),
        ('above = 80\ntimes = "3 of 5"', (90, 0, 90, 0, 90, 0, 0, 0, 0), ["raised"]),
        ('above = 80\ntimes = "3 of 5"', (90, 0, 90, 0, 90, 0, 0, 0, 0, 0), ["ended"]),
        ('above = 80\nends_after = "20s"', (90, 0, 0, 90, 0, 0, 0, 90), ["ended", "raised"]),
        ('above = "high"\nbelow = "low"', (30, 51, 30, 9), ["ended", "raised"]),
        ('above = 80\nsite = "south"', (90,), []),
        ('above = 80\nfor = "10s"', (90, 0), []),
        ('above = 80\nfor = "10s"\nholds = true', (90, 0), ["ended"]),
        ('falls = 5\nwithin = "1h"', (10, 20, 14), ["raised"]),
        ('rises = 5\nwithin = "1h"', (20, 10, 14), []),
        ('rises = 5\nwithin = "1m"', (10, 20), []),
    ],
)
def test_conditions(tmp_path, condition, values, states) -> None:
    """Values ten seconds apart, ten minutes ago."""
    stack = Stack(tmp_path, f"{LIMIT}{condition}\n")
    change(stack.lake, {"boiler-1": {"temperature.high": "50"}, "*": {"temperature.low": "10"}}, datetime.now(UTC))
    stack.lake.write({"readings": readings(*values)})
    stack.process.look()
    assert alarms(stack) == [(state,) for state in states]


def test_a_value_that_holds(tmp_path, monkeypatch) -> None:
    """Time passes for it only while the lake has all that came; the row that was on its way takes it back."""
    stack, at = (
        Stack(tmp_path, LIMIT + 'above = 0\nfor = "5m"\nholds = true\n'),
        datetime.now(UTC) - timedelta(minutes=6),
    )
    row = {"ts": at, "received_at": at, "device": "door", "name": "temperature", "value": 1.0, "epoch": 1, "seq": 1}
    stack.lake.write({"readings": table_of([row])})
    document = {**stack.process._document(), "partitions": {"0": {"offset": 3, "end": 9}}}
    monkeypatch.setattr(Patient, "_document", lambda _: document)
    stack.process.look()
    assert alarms(stack) == []
    document["partitions"] = {"0": {"offset": 9, "end": 12}}
    stack.process.look()
    assert alarms(stack) == [("raised",)]
    stack.lake.write({"readings": table_of([{**row, "ts": at + timedelta(seconds=9), "value": 0.0, "seq": 2}])})
    stack.process.look()
    assert alarms(stack) == [("taken back",)]


def test_a_clock_that_is_ahead(tmp_path) -> None:
    """Its row does not keep an alarm open until that time."""
    stack = Stack(tmp_path, LIMIT + "above = 80\n")
    for seq, (value, ago_s) in enumerate([(90, -86_400), (20, 0)], start=1):
        stack.lake.write({"readings": readings(value, seq=seq, ago_s=ago_s)})
        stack.process.look()
    assert alarms(stack) == [("ended",)]


@pytest.mark.slow
def test_a_query_and_a_table(tmp_path) -> None:
    """Raised once over a restart, and over when no row says so; a query that fails is in the status."""
    sql = "SELECT device, mean AS value, '{name}' AS why FROM mean_of('temperature', '1h') WHERE mean > 50"
    worn = '[[alarms]]\nname = "worn"\ntable = "worn"\nends_after = "1d"\nto = "me"\n'
    stack = Stack(tmp_path, f'{RULE}sql = "{sql}"\ntext = "{{name}} {{value}} {{why}}"\n{worn}')
    stack.lake.write({"readings_1m": partials_from(readings(60, 80))})
    stack.process.look()
    assert stack.process.fields()["waiting_for"] == "", "a table that does not exist is a warning"
    stack.started().look()
    old_and_new = pa.concat_tables([readings(1, device="old", ago_s=90_000), readings(1, device="new")])
    stack.lake.write({"readings_1m": partials_from(readings(0, 0)), "worn": old_and_new})
    stack.started().look()
    assert [text.partition(",")[0] for text in stack.texts()] == [
        "boiler-1 70 {name}",
        "new: worn",
        "Over: boiler-1 70 {name}",
    ]


@pytest.mark.slow
def test_confirmed_and_then_without_a_rule(tmp_path, capsys) -> None:
    """Programs hear once who has it, and that it ends with its rule."""
    stack, where = Stack(tmp_path, LIMIT + "above = 80\n"), ["--dir", str(tmp_path)]
    stack.lake.write({"readings": readings(90)})
    stack.process.look()
    stack.lake.close()
    assert main(["alarms", "ack", "2", *where]) == 1
    assert main(["alarms", "confirm", "1", "--note", "on my way", *where]) == 0
    stack.process.look()
    stack.started().look()
    stack.file.write_text(HOT + ME.format(stack.told))
    stack.started().look()
    assert [text.split()[0] for text in stack.texts()] == ["boiler-1:", "Confirmed", "Over:"]
    assert alarms(stack, "note, reason") == [("on my way", "it is not watched any more")]
    assert main(["alarms", "list", *where]) == 0
    assert "ended" in capsys.readouterr().out


def test_that_nothing_is_heard_is_one_alarm(tmp_path, monkeypatch) -> None:
    """For those who would hear of silence."""
    stack = Stack(tmp_path, SILENT)
    with monkeypatch.context() as patch:
        document = {**stack.process._document(), "processes": [{"name": "bridge", "state": "down"}]}
        patch.setattr(Patient, "_document", lambda _: document)
        stack.process.look()
        assert stack.texts() == []
        patch.setattr(service, "DEAF", timedelta(0))
        stack.process.look()
    stack.process.look()
    assert [text.partition(":")[0] for text in stack.texts()] == ["No data arrives through bridge", "Over"]


def test_silence_among_more_devices_than_a_status_shows(tmp_path) -> None:
    """After a restart of the bridge: a hall of 700 is one alarm, one of 700 others too, and one that never came."""
    file, run_dir, first_s = tmp_path / "edgewater.toml", str(tmp_path / "run"), time.time() - 4000
    file.write_text(RULE + 'silent = "usual"\ntogether = "label.hall"\n' + ME.format("x"))
    names, silences = [f"{hall}-{number}" for hall in "ab" for number in range(700)], Silences()
    (tmp_path / "run/all-devices").mkdir(parents=True)
    for at_s, heard in ((first_s, names), (time.time(), names[701:])):
        devices = Devices(10_000)
        files = DeviceFiles(run_dir, "bridge", devices, int(first_s * 1e6))
        for ago_s, name in itertools.product(range(50, -1, -10), heard):
            devices.heard(name, int((at_s - ago_s) * 1e6))
        files.write(int(at_s * 1e6))
        every = {**with_all_devices(look(tmp_path, dict), {}), "at": at_s}
        document = {"at": at_s, "processes": [{"name": "bridge", "state": "running"}], "bridges": [], "devices": every}
        found = silences.look(document, Rules(file).alarms.values(), lambda name: {"label.hall": name[:1]}, ["new"])
    assert sorted(one.device or one.site for one in found) == ["a", "b-0", "new"]


@pytest.mark.parametrize(
    ("text", "inside", "outside"),
    [
        ("22:00-06:00", "2026-07-06T03:59Z", "2026-07-06T04:00Z"),
        ("22:00-06:00", "2026-01-05T04:59Z", "2026-01-05T20:59Z"),
        ("Sat-Sun", "2026-01-02T23:00Z", "2026-01-04T23:00Z"),
        ("Mon-Fri 18:00-07:00", "2026-01-03T05:00Z", "2026-01-05T05:00Z"),
    ],
)
def test_hours(text, inside, outside) -> None:
    """In local time, summer and winter; Friday's night reaches into Saturday."""
    hours = Hours([text], ZoneInfo("Europe/Vienna"))
    assert [datetime.fromisoformat(at) in hours for at in (inside, outside)] == [True, False]
