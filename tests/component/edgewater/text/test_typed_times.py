"""One table of the times and durations that people type or send, tested at every entrance.

The project, the import and the mapping are in Vienna, where the clocks went back at 01:00Z on 25 October 2026.
"""

import json
import re
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

import edgewater
from edgewater import Job
from edgewater.cli.dispatch import command_parser
from edgewater.cli.main import main
from edgewater.errors import EdgewaterError, RejectError, SettingsError
from edgewater.file_formats import FileOptions, Question, plan_file, read_batches
from edgewater.protocol.time_units import datetime_to_us, us_to_datetime
from edgewater.settings.loading import load_settings
from edgewater.text.durations import collect_duration_warnings
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.cli import device_correction, device_removal
from lake.cli import dead_letters
from lake.compaction.retention_policy import parse_retention
from lake.dead_letters import search
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.worker.settings import WorkerSettings

NOW = datetime(2026, 10, 27, 12, tzinfo=UTC)
ZONE = "Europe/Vienna"

# A duration is given in seconds, and a time as the day of October and the time in UTC.
# `-` is refused or asked about, `!` marks a warning, and `receipt` is the time at which the message arrived.
# `>` joins successive times of one day, which a series has in one file or message.
CASES = """
text                   | flag   setting decorator alarm  retention since     deletion correction import   mapping
90min                  | 5400   5400    5400      5400   5400      27T10:30  27T10:30 27T10:30   -        receipt
1.5 Hours              | 5400   5400    5400      5400   5400      27T10:30  27T10:30 27T10:30   -        receipt
7200000ms              | 7200   7200    7200      7200   7200      27T10:00  27T10:00 27T10:00   -        receipt
.5d                    | 43200  43200   43200     43200  43200     27T00:00  27T00:00 27T00:00   -        receipt
1w                     | 604800 604800  604800    604800 604800    20T12:00  20T12:00 20T12:00   -        receipt
60m                    | 3600   3600    3600      3600   -         27T11:00  27T11:00 27T11:00   -        receipt
60M                    | 3600!  3600!   3600!     3600!  -         27T11:00! -        -          -        receipt
60 M ago               | -      -       -         -      -         27T11:00! -        -          -        receipt
2h ago                 | -      -       -         -      -         27T10:00  27T10:00 27T10:00   -        receipt
7200                   | 7200   7200    -         -      -         -         -        -          -        receipt
6 months               | -      -       -         -      -         -         -        -          -        receipt
1d 2h                  | 93600  93600   93600     93600  93600     26T10:00  26T10:00 26T10:00   -        receipt
2h 1d                  | -      -       -         -      -         -         -        -          -        receipt
+2h                    | -      -       -         -      -         -         -        -          -        receipt
nan                    | -      -       -         -      -         -         -        -          -        receipt
yesterday              | -      -       -         -      -         25T23:00  25T23:00 25T23:00   -        receipt
2026-10-20             | -      -       -         -      -         19T22:00  19T22:00 19T22:00   19T22:00 19T22:00
2026-10-20T08:00Z      | -      -       -         -      -         20T08:00  20T08:00 20T08:00   20T08:00 20T08:00
2026-10-20T08:00+05:30 | -      -       -         -      -         20T02:30  20T02:30 20T02:30   20T02:30 20T02:30
2026-10-20 08:00       | -      -       -         -      -         20T06:00  20T06:00 20T06:00   20T06:00 20T06:00
2026-10-26 08:00       | -      -       -         -      -         26T07:00  26T07:00 26T07:00   26T07:00 26T07:00
20 Oct 2026 08:00      | -      -       -         -      -         -         -        -          20T06:00 20T06:00
10/11/2026 08:00       | -      -       -         -      -         -         -        -          -        receipt
2026-10-32             | -      -       -         -      -         -         -        -          -        receipt
1792483200             | 1792483200 1792483200 - -       -         -         -        -          20T08:00 20T08:00
2026-10-25T02:30+02:00 | -      -       -         -      -         25T00:30  25T00:30 25T00:30   25T00:30 25T00:30
2026-10-25T02:30+01:00 | -      -       -         -      -         25T01:30  25T01:30 25T01:30   25T01:30 25T01:30
2026-10-25 02:30       | -      -       -         -      -         -         -        -          -        25T01:30
2026-10-25 02:30>02:30>03:30       | - - - - - - - -  25T00:30>01:30>02:30       25T00:30>01:30>02:30
2026-10-25 02:15>02:45>02:15>02:45 | - - - - - - - -  25T00:15>00:45>01:15>01:45 25T00:15>00:45>01:15>01:45
2026-10-25 03:15>02:45>02:15>02:45 | - - - - - - - -  25T02:15>01:45>01:15>00:45 25T02:15>01:45>01:15>00:45
"""


class FrozenDatetime(datetime):
    @classmethod
    def now(cls, tz=None):
        return NOW


class Entrances:
    """Each `read_` method gives a text to one entrance, and returns what it means there, or None if it is refused."""

    def __init__(self, capsys, monkeypatch):
        self._capsys = capsys
        self._monkeypatch = monkeypatch
        for module in (dead_letters, device_correction, device_removal):
            monkeypatch.setattr(module, "datetime", FrozenDatetime)

    def read_flag(self, text):
        try:
            return command_parser("import").parse_args(["a.csv", f"--timeout-s={text}"]).timeout_s
        except SystemExit:
            assert "is not a duration from 1ms to 1000y" in self._capsys.readouterr().err
            return None

    def read_setting(self, text):
        file = _write("setting.toml", f'[worker]\nlog_retention_s = "{text}"')
        return load_settings(WorkerSettings, "worker", file=file).log_retention_s

    def read_decorator(self, text):
        job = Job("counts")
        job.step(stream="readings", table="counts", key="device", forget=text)(lambda row, state: None)
        return job.stateful_steps[0].forget_s

    def read_alarm(self, text):
        file = _write("alarm.toml", f'[[alarms]]\nname = "hot"\nreading = "t"\nabove = 1\nto = []\nfor = "{text}"')
        return AlarmConfig(file).alarms["hot"].hold_s

    def read_retention(self, text):
        return parse_retention(f"readings={text}")["readings"]

    def read_since(self, text):
        filters = []

        def list_dead_letters(snapshot, letter_filter, limit):
            filters.append(letter_filter)
            return [], 0

        self._monkeypatch.setattr(search, "list_dead_letters", list_dead_letters)
        return None if _is_refused("dead-letters", "list", f"--since={text}") else filters[0].since

    def read_deletion(self, text):
        return self._read_period_end(text, "delete-readings")

    def read_correction(self, text):
        return self._read_period_end(text, "correct-readings", "--name", "t", "--scale", "2")

    def _read_period_end(self, text, *command):
        self._capsys.readouterr()
        if _is_refused("devices", *command, "pump", "--from", "1y", f"--to={text}"):
            return None
        return datetime.fromisoformat(re.search(r"There are no .* to (.*Z)\.", self._capsys.readouterr().out)[1])

    def read_import(self, text):
        file = _write("file.csv", "time,t\n" + "".join(f"{time},1\n" for time in _split_times(text)))
        plan = plan_file(file, FileOptions(timezone=ZONE))
        if isinstance(plan, Question):
            return None
        (batch,) = read_batches(plan, file)
        return _join_times(batch.numbers[0].ts_us)

    def read_mapping(self, text):
        keys = f'name = "m"\ntopic = "m/+"\ndevice = "{{1}}"\ntime = "at"\ntimezone = "{ZONE}"'
        (mapping,) = parse_mappings(Path("mapping.toml"), f"[[mappings]]\n{keys}")
        payload = json.dumps([{"at": time, "t": 1} for time in _split_times(text)]).encode()
        items = MessageDecoder(mapping, 1000).decode("m/pump", payload, datetime_to_us(NOW))
        return "receipt" if items[0].time_received else _join_times(item.time_us for item in items)


def _split_times(text):
    first, *clock_times = text.split(">")
    return [first, *(f"{first[:10]} {clock_time}" for clock_time in clock_times)]


def _join_times(times_us):
    first, *others = (_format_cell(us_to_datetime(time_us)) for time_us in times_us)
    return ">".join([first, *(other.removeprefix(first[:3]) for other in others)])


def _is_refused(*words):
    status = main([*words])
    assert status in (0, 1)
    return status == 1


def _write(name, text):
    Path(name).write_text(text)
    return Path(name)


def _format_cell(meaning):
    if meaning is None:
        return "-"
    if isinstance(meaning, datetime):
        return meaning.astimezone(UTC).isoformat().removeprefix("2026-10-").removesuffix(":00+00:00")
    return str(meaning).removesuffix(".0")


def _parse_cases():
    rows = [line.split("|") for line in CASES.strip().splitlines()]
    entrances = rows[0][1].split()
    return {text.strip(): dict(zip(entrances, cells.split(), strict=True)) for text, cells in rows[1:]}


@pytest.fixture
def project(tmp_path, monkeypatch):
    """Enter a project whose lake has a reading of each of the last three days."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("EDGEWATER_PROJECT", raising=False)
    _write("edgewater.toml", f'[project]\ntimezone = "{ZONE}"\n')
    rows = [{"ts": datetime.now(UTC) - timedelta(days=days), "name": "6M"} for days in (1, 2, 3)]
    with edgewater.open("edgewater-data/lake", create=True) as lake:
        with lake.transaction() as transaction:
            transaction.append("notes", rows)
        yield lake


@pytest.mark.parametrize(("text", "expected"), _parse_cases().items(), ids=list(_parse_cases()))
def test_text_has_its_documented_meaning_at_every_entrance(project, capsys, monkeypatch, text, expected):
    entrances = Entrances(capsys, monkeypatch)
    cells = {}
    for entrance in expected:
        with collect_duration_warnings() as warnings:
            try:
                meaning = getattr(entrances, f"read_{entrance}")(text)
            except EdgewaterError:
                meaning = None
        cells[entrance] = _format_cell(meaning) + "!" * len(warnings)
    assert cells == expected


DELETING_COMMANDS = [
    "devices delete-readings pump --yes --from 2y --to",
    "devices delete-readings pump --yes --to 1s --from",
    "dead-letters discard --yes --since",
    "dead-letters replay --since",
    "jobs rerun counts.py --from",
]
JOB = """from edgewater import Job
job = Job("counts")
job.sql("hours", "SELECT time_bucket(INTERVAL 1 HOUR, ts) AS ts, count(*) AS n FROM readings GROUP BY ALL", FINAL)

@job.step(stream="readings", table="counts", key="device", STEP)
def count(row, state):
    return None
"""


def _write_job(final="", step=""):
    _write("counts.py", JOB.replace("FINAL", final).replace("STEP", step))


@pytest.mark.parametrize(
    "command",
    [*DELETING_COMMANDS, "devices correct-readings pump --name t --scale 2 --from 2y --to", "lake keep-files"],
)
def test_command_that_deletes_or_replaces_data_refuses_capital_m_and_says_what_to_write(project, capsys, command):
    _write_job()
    assert main([*command.split(), "6M"]) == 1
    assert "'6M' could mean minutes or months; write 6min for minutes, or 180d for months" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("where", "parameters"),
    [
        ("ts < now() - INTERVAL '6M'", []),
        ("ts < now() - INTERVAL '1 day 6 M'", []),
        ("ts < now() - ?::INTERVAL", ["6M"]),
        ("ts < ago('6M')", []),
        ("ts < ago(?)", ["6M"]),
        ("ts < date_add(now(), '-6M')", []),
    ],
)
def test_transaction_refuses_an_interval_with_capital_m(project, where, parameters):
    with pytest.raises(RejectError, match="could mean minutes or months"), project.transaction() as transaction:
        transaction.delete("notes", where, parameters)
    assert project.query("SELECT * FROM notes").arrow().num_rows == 3


def test_transaction_accepts_other_intervals_and_a_text_that_is_no_interval(project):
    with project.transaction() as transaction:
        transaction.delete("notes", "name = '6M' AND ts BETWEEN ago('6 MONTHS') AND now() - INTERVAL '2160m'")
    assert project.query("SELECT * FROM notes").arrow().num_rows == 1


def test_check_warns_of_capital_m_in_settings_alarms_and_jobs(project, capfd, monkeypatch):
    _write_job('final="2M"', 'forget="3M"')
    settings = [
        *("[project]", 'files = ["counts.py"]'),
        *("[worker]", 'log_retention_s = "4M"'),
        *("[mapping]", 'delivery_timeout_s = "5M"'),
        *("[[alarms]]", 'name = "quiet"', 'silent = "6M"', "to = []"),
        *("[[mappings]]", 'name = "m"', 'topic = "m/+"', 'device = "{1}"'),
    ]
    _write("edgewater.toml", "\n".join(settings))
    monkeypatch.setenv("EDGEWATER_AGENT__CLOCK_WAIT_S", "7M")

    assert main(["check"]) == 0
    assert re.findall("warning: (.*) is read as minutes, not as months", capfd.readouterr().out) == [
        "counts.py:2: table hours: final '2M'",
        "counts.py:2: step count: forget '3M'",
        "edgewater.toml:4: [worker] log_retention_s '4M'",
        "edgewater.toml:6: [mapping] delivery_timeout_s '5M'",
        "edgewater.toml:9: silent '6M'",
        "environment variable EDGEWATER_AGENT__CLOCK_WAIT_S '7M'",
    ]


def test_service_logs_capital_m_once(caplog):
    for _ in range(2):
        assert load_settings(WorkerSettings, "worker", flags={"log_retention_s": "17M"}).log_retention_s == 1020
    (message,) = caplog.messages
    assert message.startswith("option --log-retention-s '17M' is read as minutes, not as months; write 17min")


def test_rate_in_bytes_takes_a_size_and_no_duration():
    settings = load_settings(WorkerSettings, "worker", flags={"maintenance_bytes_per_s": "10MB"})
    assert settings.maintenance_bytes_per_s == 10_000_000
    with pytest.raises(SettingsError, match=r"with a unit \(B, KiB"):
        load_settings(WorkerSettings, "worker", flags={"maintenance_bytes_per_s": "10M"})
