"""The alarms service: validation of its file, threshold and no-data alarms, and retries for failing receivers."""

import json
import os
import subprocess
import threading
from collections import defaultdict
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import lake
from edgewater.cli.main import main
from edgewater.errors import SettingsError
from edgewater.system.clock import ManualClock
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.message_fields import format_topic
from edgewater_server.alarms.delivery import retries
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.receivers import mqtt_rows
from edgewater_server.alarms.receivers.notification import SENT, Outcome
from edgewater_server.alarms.receivers.payloads import build_payload
from edgewater_server.alarms.saved_state import mark_restored
from edgewater_server.alarms.service import AlarmService
from edgewater_server.alarms.silence.no_data_rules import NoDataEvaluator
from edgewater_server.alarms.tracking.table import MESSAGES
from edgewater_server.status.problem_list import ProblemList
from lake.commits import Commits, open_commits
from lake.devices.registry import update_registry
from lake.tables.schema import READINGS
from stream_jobs.jobs.state_store import StateTakenError
from tests.support.processes import edgewater
from tests.support.wait import DEADLINE_S

HOT = """
[[alarms]]
name = "too hot"
reading = "temperature"
above = 80
for = "30s"
ends_below = 75
to = "me"
"""
SILENT = '[[alarms]]\nname = "silent"\nsilent = "10m"\nto = "me"\n'
ME = '[to.me]\nfile = "{}"\n'


class TestConfig:
    @pytest.mark.parametrize(
        ("text", "why"),
        [
            (
                HOT.replace("ends_below", "end_below"),
                "edgewater.toml:7: there is no key end_below; did you mean ends_",
            ),
            (HOT.replace("75", "85"), "edgewater.toml:7: ends_below = 85 is beyond the limit"),
            (HOT.replace('"30s"', "30"), 'edgewater.toml:6: for = 30 has no unit: "30s"?'),
            (HOT.replace('to = "me"', ""), "edgewater.toml:2: 'too hot' has no receiver: add to = ... (defined: me)"),
            (HOT.replace('to = "me"', 'to = "mee"'), "there is no receiver 'mee'; did you mean me?"),
            (HOT + 'silent = "1m"', "one condition"),
            (SILENT + 'within = "1m"', "within cannot be used with silent"),
            (HOT + 'hours = "22:00-06:00"', "hours needs a time zone"),
            (HOT + 'hours = "nights"\n[alarm]\ntimezone = "UTC"', "invalid hours 'nights'"),
            (HOT + '[alarm]\ntimezone = "Vienna"', "there is no time zone 'Vienna'"),
            (HOT + 'times = "3 of 5"', "do not combine it with for"),
            (HOT + 'text = "{valu}"', "there is no field {valu}; did you mean value?"),
            (SILENT.replace('silent = "10m"', 'sql = "SELEC 1 2"'), "edgewater.toml:3: sql: "),
            (SILENT.replace('silent = "10m"', 'table = "worn"'), "how long a row keeps the alarm open"),
            ('[[results]]\ntable = "t"\nto = "us"\n[to.us]\nchat = "env:X"', "us accepts alarms, not rows"),
            (HOT + HOT, "there are two alarms named 'too hot'"),
            (
                HOT + '[to.erp]\nhttp = "https://a"\nsecret = "x"',
                "secret is in plain text, but this file gets copied and displayed; use",
            ),
            (
                HOT + '[to.erp]\nhttp = "https://a"\nfile = "b"',
                "[to.erp] needs one of mail, chat, http, mqtt,",
            ),
            (HOT + '[to.us]\nmail = "a@b"', "needs a section [mail]"),
            (HOT + '[to.lamp]\nmqtt = "lamp"', "mqtt needs server"),
            (HOT + '[to.lamp]\nmqtt = "lamp"\nserver = "mqtt://a:b@c"', "server's password is in plain text"),
            (HOT + '[to.lamp]\nmqtt = "lamp"\nserver = "mqtt://c"\ntext = "ON"', "text and over must be set together"),
            (HOT + '[to.db]\npython = "store.py"', "write the file and its function"),
            (HOT + '[to.db]\npython = "store.py:store"', "store.py does not exist"),
        ],
    )
    def test_invalid_file_is_rejected_with_a_helpful_message(self, tmp_path: Path, text: str, why: str) -> None:
        file = tmp_path / "edgewater.toml"
        file.write_text(f"{text}\n{ME.format('x')}")
        with pytest.raises(SettingsError) as caught:
            AlarmConfig(file)
        assert why in str(caught.value)

    def test_file_without_receivers_gets_no_empty_list_of_them(self, tmp_path: Path) -> None:
        file = tmp_path / "edgewater.toml"
        file.write_text(HOT)
        with pytest.raises(SettingsError, match=r"write a section \[to\.me\]$"):
            AlarmConfig(file)


def readings(
    *values: float, device: str = "boiler-1", seq: int = 1, ago_s: float = 600, every_s: float = 10
) -> pa.Table:
    """Return recently received temperature readings of one device."""
    first = datetime.now(UTC) - timedelta(seconds=ago_s)
    rows = [
        dict.fromkeys(READINGS.names)
        | {
            "ts": first + timedelta(seconds=every_s * number), "device": device, "epoch": 1, "seq": seq + number,
            "row": 0, "name": "temperature", "value": value, "received_at": datetime.now(UTC),
        }
        for number, value in enumerate(values)
    ]  # fmt: skip
    return pa.Table.from_pylist(rows, READINGS)


class SynchronousAlarmService(AlarmService):
    """A service that needs no stack. Each run evaluates all rules and waits for its deliveries."""

    def __init__(self, *arguments, **options) -> None:
        super().__init__(*arguments, read_status=lambda _: self.read_status(), **options)

    def read_status(self):
        devices = {"at": 0.0, "devices": [], "known": 0}
        hearing = {
            "at": 0.0,
            "processes": [{"name": "bridge", "kind": "bridge", "state": "running", "detail": ""}],
            "bridges": [],
            "devices": devices,
            "problems": ProblemList(),
        }
        return {**hearing, "partitions": {0: {"offset": 0, "end": 0}}}

    def run_once(self) -> None:
        self._poller._due_s = 0.0
        if self._is_loaded:
            self._evaluators._queries._due_s.clear()
            for export in (export for results in self._exporters._results for export in results._exports.values()):
                export._due_s = 0.0
        super().run_once()
        self._sender.wait(DEADLINE_S)
        self._sender.collect_outcomes(self._outbox, self._timeline.now)
        self._commit_changes(everything=False)


class AlarmSetup:
    """A lake, an alarms service, and the file in which its receiver collects notifications."""

    def __init__(self, folder: Path, text: str) -> None:
        self.folder, self.told = folder, folder / "told.jsonl"
        self.file = folder / "edgewater.toml"
        self.file.write_text(text + ME.format(self.told))
        self.lake: Commits = open_commits(folder / "lake", create=True)
        self.process = self.start_service()

    def start_service(self) -> AlarmService:
        """Start a new service, as after a crash."""
        return SynchronousAlarmService(self.file, self.folder, self.lake)

    def texts(self) -> list[str]:
        """Return the texts of the delivered notifications, in order."""
        return [json.loads(line)["text"] for line in self.told.read_text().splitlines()] if self.told.exists() else []


@pytest.fixture
def stack(tmp_path: Path) -> AlarmSetup:
    """Provide a setup without a stack status, for tests that need only readings."""
    return AlarmSetup(tmp_path, HOT)


class TestThresholdRules:
    def test_start_and_end_are_notified_once_with_registry_name_and_unit(self, stack: AlarmSetup) -> None:
        """A short spike raises no alarm, and a value within the hysteresis band does not end one."""
        update_registry(stack.lake, {"boiler-1": {"name": "Boiler 3", "temperature.unit": "°C"}}, datetime.now(UTC))
        stack.lake.write({"readings": readings(95, 70, 95, 95, 95, 95)})
        stack.process.run_once()
        stack.process.run_once()
        assert stack.texts() == ["Boiler 3: temperature 95 °C, above 80 °C"]
        stack.lake.write({"readings": readings(78, 78, 74, seq=10, ago_s=300)})
        stack.process.run_once()
        stack.start_service().run_once()
        (_, second) = stack.texts()
        assert second.startswith("Over: Boiler 3: temperature above 80 °C, ")

    def test_new_service_fences_the_former_one_before_it_sends_a_waiting_message(self, stack: AlarmSetup) -> None:
        stack.lake.write({"readings": readings(95, 95, 95, 95, 95)})
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(stack.process._sender, "send_due", lambda *_: None)  # Paused before it sends.
            stack.process.run_once()
        stack.start_service().run_once()
        with pytest.raises(StateTakenError):
            stack.process.run_once()
        assert len(stack.texts()) == 1

    def test_late_rows_retract_the_alarm_for_those_who_were_notified(self, stack: AlarmSetup) -> None:
        stack.lake.write({"readings": readings(95, 95, 95, 95, every_s=20)})
        stack.process.run_once()
        stack.lake.write({"readings": readings(60, 60, 60, ago_s=590, every_s=20, seq=20)})
        stack.process.run_once()
        (first, second) = stack.texts()
        assert second == f"Retracted, by readings that came late: {first}"

    def test_stored_notification_is_sent_with_the_same_id_after_a_crash(self, stack: AlarmSetup) -> None:
        stack.lake.write({"readings": readings(95, 95, 95, 95, 95)})
        stack.process._sender.send_due = lambda *_: None  # type: ignore[method-assign]  # killed before it is sent
        stack.process.run_once()
        assert stack.texts() == []
        with lake.open(stack.folder / "lake") as here:
            (waiting,) = here.query(f"FROM {MESSAGES}").dicts()
        stack.start_service().run_once()
        assert [json.loads(line)["id"] for line in stack.told.read_text().splitlines()] == [waiting["message"]]

    @pytest.mark.parametrize("address", ['"plant.example/hook"', "[]"])
    def test_bad_address_is_a_problem_but_stops_no_other_receiver(self, tmp_path: Path, address: str) -> None:
        """Release b4a9e3b started with such a file."""
        stack = AlarmSetup(tmp_path, HOT.replace('"me"', '["bad", "me"]') + f"[to.bad]\nhttp = {address}\n")
        stack.process.run_once()
        assert "edgewater.toml:10: http" in stack.process.get_status_fields()["waiting_for"]
        stack.lake.write({"readings": readings(95, 95, 95, 95, 95)})
        stack.process.run_once()
        assert stack.texts() == ["boiler-1: temperature 95, above 80"]
        assert main(["alarms", "try", "bad", "--config", str(stack.file)]) == 1

    def test_changed_file_is_loaded_only_when_it_is_valid(self, stack: AlarmSetup) -> None:
        stack.file.write_text("[[alarms]]")
        stack.process.run_once()
        assert list(stack.process.rules.alarms) == ["too hot"]
        stack.file.write_text(HOT.replace("too hot", "hot") + ME.format(stack.told))
        stack.process.run_once()
        assert list(stack.process.rules.alarms) == ["hot"]


def make_no_data_evaluator() -> NoDataEvaluator:
    return NoDataEvaluator(defaultdict(dict), Timeline(ManualClock(0)))


class NoDataSetup:
    """A no-data rule with a timeout of ten minutes, evaluated against a fake status document."""

    def __init__(self, folder: Path, sites: dict[str, str] | None = None) -> None:
        file = folder / "edgewater.toml"
        file.write_text(SILENT + ME.format("x"))
        self.rules = AlarmConfig(file)
        self.sites = sites or {}
        self.silences = make_no_data_evaluator()
        self.not_listed = 0

    def evaluate(self, at: float, bridge: str = "running", **seen: float) -> list[tuple[str, bool]]:
        """Return the device or site of each alarm, and whether the alarm has ended."""
        devices = [
            {"device": name, "seen_at": seen_at, "ended": False, "regular": False} for name, seen_at in seen.items()
        ]
        document = {
            "at": at, "processes": [{"name": "bridge", "kind": "bridge", "state": bridge, "detail": ""}], "bridges": [],
            "devices": {"at": at, "devices": devices, "known": len(devices) + self.not_listed},
        }  # fmt: skip
        found = self.silences.evaluate(
            document, self.rules.alarms.values(), lambda name: {"site": self.sites.get(name, "")}, self.sites
        )
        return [(one.device or f"all of {one.site}", one.until is not None) for one in found]


class TestNoDataRules:
    def test_bridge_outage_raises_no_alarm_and_restarts_the_timeout(self, tmp_path: Path) -> None:
        watched = NoDataSetup(tmp_path)
        assert watched.evaluate(1000, pump=990) == []
        assert watched.evaluate(1500, "down", pump=990) == []
        assert watched.evaluate(1700, pump=990) == []
        assert watched.evaluate(2250, pump=990) == []
        assert watched.evaluate(2310, pump=990) == [("pump", False)]
        assert watched.evaluate(2400, "down", pump=990) == [("pump", False)]
        assert watched.evaluate(2500, pump=2499) == [("pump", True)]
        assert watched.evaluate(2510, pump=2509) == []

    def test_unlisted_device_is_not_silent_while_the_device_list_is_truncated(self, tmp_path: Path) -> None:
        watched = NoDataSetup(tmp_path, {"pump": ""})
        watched.not_listed = 1
        assert watched.evaluate(1000) == watched.evaluate(2000) == []
        watched.not_listed = 0
        assert watched.evaluate(2001) == [("pump", False)]

    def test_device_alarm_waits_until_another_device_of_its_site_is_seen(self, tmp_path: Path) -> None:
        watched = NoDataSetup(tmp_path, {"a": "north", "b": "north"})
        assert watched.evaluate(1000, a=1000, b=1000) == []
        assert watched.evaluate(1610, a=1000, b=1590) == []
        assert watched.evaluate(1620, a=1000, b=1615) == [("a", False)]

    def test_silent_site_is_one_alarm_and_its_return_restarts_the_timeouts(self, tmp_path: Path) -> None:
        watched = NoDataSetup(tmp_path, dict.fromkeys("abc", "north"))
        assert watched.evaluate(1000, a=1000, b=1000, c=990) == []
        assert watched.evaluate(1601, a=1000, b=1000, c=990) == [("all of north", False)]
        assert watched.evaluate(3000, a=1000, b=1000, c=990) == [("all of north", False)]
        assert watched.evaluate(3010, a=3005, b=1000, c=990) == [("all of north", True)]
        assert watched.evaluate(3300, a=3300, b=3100, c=990) == []
        assert watched.evaluate(3700, a=3690, b=3690, c=990) == [("c", False)]

    def test_registered_device_that_was_never_seen_is_silent_until_it_is_not_expected(self, tmp_path: Path) -> None:
        watched = NoDataSetup(tmp_path, {"new": ""})
        assert watched.evaluate(1000, a=1000) == []
        assert watched.evaluate(1610, a=1600) == [("new", False)]
        watched.silences = make_no_data_evaluator()
        assert watched.evaluate(1620, a=1600) == []

    def test_end_of_an_alarm_is_notified_after_a_restart(
        self, stack: AlarmSetup, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        pump = {"device": "pump-7", "seen_at": 1000.0, "ended": False, "regular": False}
        document = {
            "at": 1000.0,
            "processes": [{"name": "bridge", "kind": "bridge", "state": "running", "detail": ""}], "bridges": [],
            "devices": {"at": 1000.0, "devices": [pump], "known": 1},
            "problems": ProblemList(),
        }  # fmt: skip
        monkeypatch.setattr(SynchronousAlarmService, "read_status", lambda _: {**document, "partitions": {}})
        stack.file.write_text(SILENT + ME.format(stack.told))
        process = stack.start_service()
        process.run_once()
        document["at"] = document["devices"]["at"] = 1700.0
        process.run_once()
        process = stack.start_service()
        process.run_once()
        document["devices"]["devices"][0]["seen_at"] = 1750.0  # type: ignore[index]
        process.run_once()
        (first, second) = stack.texts()
        assert first.startswith("pump-7: silent since ")
        assert second.startswith("Over: pump-7: silent, ")


class Server(HTTPServer):
    """Responds with the statuses in `answers`, then with 200. It records the requests in `came`."""

    answers: list[int]
    came: list[tuple[str, dict[str, Any]]]


class Handler(BaseHTTPRequestHandler):
    server: Server

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.came.append((self.headers["webhook-id"], body))
        self.send_response(self.server.answers.pop(0) if self.server.answers else 200)
        self.send_header("Location", "/elsewhere")
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        """Suppress the access log."""


@pytest.fixture
def server() -> Iterator[Server]:
    with Server(("127.0.0.1", 0), Handler) as found:
        found.answers, found.came = [], []
        threading.Thread(target=found.serve_forever, daemon=True).start()
        yield found
        found.shutdown()


class TestSending:
    def hot(self, stack: AlarmSetup, to: str) -> AlarmService:
        """Return a service with a threshold rule that notifies `to` and retries without delay."""
        stack.file.write_text(HOT + to)
        stack.lake.write({"readings": readings(95, 95, 95, 95, 95)})
        return stack.start_service()

    def test_failed_webhook_is_retried_with_the_same_id_and_no_redirect(
        self, stack: AlarmSetup, server: Server, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(retries, "BACKOFF_RANGE_S", (0.0, 0.0))
        server.answers = [500, 302]
        process = self.hot(stack, f'[to.me]\nhttp = "http://127.0.0.1:{server.server_port}/hook"')
        process.run_once()
        assert "[to.me]: HTTP status 500" in process.get_status_fields()["waiting_for"]
        process.run_once()
        process.run_once()
        assert len({identifier for identifier, _ in server.came}) == 1
        assert len(server.came) == 3
        assert server.came[0][1]["text"] == "boiler-1: temperature 95, above 80"
        assert process.get_status_fields()["messages_waiting"] == 0

    def test_python_receiver_gets_a_list_and_is_retried_after_an_exception(self, stack: AlarmSetup) -> None:
        code = """
def store(messages):
    with open({!r}, "a") as file:
        print(*(one["text"] for one in messages), file=file)
    {}
"""
        (stack.folder / "to_db.py").write_text(code.format(str(stack.told), "raise ValueError('full')"))
        process = self.hot(stack, '[to.me]\npython = "to_db.py:store"')
        process.run_once()
        assert process.get_status_fields()["waiting_for"] == "[to.me]: to_db.py:store: ValueError: full"
        (stack.folder / "to_db.py").write_text(code.format(str(stack.told), "pass"))
        stack.start_service().run_once()
        assert stack.told.read_text() == "boiler-1: temperature 95, above 80\n" * 2

    def test_state_topic_stays_on_while_any_alarm_of_its_device_is_open(
        self, stack: AlarmSetup, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        came: list[tuple[str, str]] = []

        def published(receiver: Any, messages: Any) -> Iterator[Outcome]:
            for one in messages:
                came.append((format_topic(receiver.places[0], one.fields), one.fields["event"]))
                yield SENT

        monkeypatch.setattr(mqtt_rows, "send", published)
        lamp = '[to.me]\nmqtt = "lamps/{device}"\nserver = "mqtt://127.0.0.1"\ntext = "ON"\nover = "OFF"'
        process = self.hot(stack, HOT.replace("too hot", "hotter").replace("80", "90").replace("75", "85") + lamp)
        process.run_once()
        stack.lake.write({"readings": readings(82, seq=10, ago_s=300)})
        process.run_once()
        stack.lake.write({"readings": readings(20, seq=20, ago_s=200)})
        process.run_once()
        assert came == [("lamps/boiler-1", event) for event in ("raised", "raised", "ended")]
        assert process.get_status_fields()["messages_waiting"] == 0

    @pytest.mark.parametrize(("stop", "repeats"), [("crash", 1), ("orderly", 0), ("restore", 0), ("crash, over", 0)])
    def test_command_of_an_open_alarm_is_published_again_only_after_a_crash(
        self, stack: AlarmSetup, monkeypatch: pytest.MonkeyPatch, stop: str, repeats: int
    ) -> None:
        commands: list[bytes] = []

        def published(receiver: Any, messages: Any) -> Iterator[Outcome]:
            for one in messages:
                commands.append(build_payload(receiver, one))
                yield SENT

        monkeypatch.setattr(mqtt_rows, "send", published)
        process = self.hot(stack, '[to.me]\nmqtt = "plug"\nserver = "mqtt://127.0.0.1"\ntext = "ON"\nover = "OFF"')
        process.run_once()
        process.run_once()
        if stop == "orderly":
            process.close()
        elif stop == "restore":
            mark_restored(stack.lake)
        elif stop == "crash, over":
            stack.lake.write({"readings": readings(20, seq=20, ago_s=200)})

        process = stack.start_service()
        process.run_once()
        process.run_once()
        process._is_loaded = False  # Loading the state again, as after an edit, is no crash.
        process.run_once()
        assert commands == [b"ON"] * (1 + repeats) + [b"OFF"] * (stop == "crash, over")


def test_check_escapes_characters_that_the_locale_cannot_encode(tmp_path: Path) -> None:
    (tmp_path / "a.toml").write_text('[[alarms]]\nname = "zu heiß"\nsilent = "1m"\nto = []', "utf-8")
    command = edgewater("alarms", "check", "--config", tmp_path / "a.toml")
    done = subprocess.run(command, env={**os.environ, "PYTHONIOENCODING": "ascii"}, capture_output=True, check=False)
    assert (done.returncode, rb"zu hei\xdf" in done.stdout) == (0, True), done.stderr


def test_backtest_lists_past_alarms_without_notifying(stack: AlarmSetup, capsys: pytest.CaptureFixture[str]) -> None:
    stack.file.write_text(HOT + SILENT + ME.format(stack.told))
    stack.lake.write({"readings": readings(95, 95, 95, 95, 95, 20, 95, 95, 95, 95)})
    command = ["alarms", "test", "--dir", str(stack.folder), "--config", str(stack.file), "--since", "3 h"]
    assert main(command) == 0
    printed = capsys.readouterr().out
    assert printed.endswith("too hot: 2 times, 1 still open\nsilent: 0 times\n")
    assert "boiler-1: temperature 95, above 80" in printed
    assert stack.texts() == []


def test_missing_file_is_reported_only_until_it_is_moved_back(stack: AlarmSetup) -> None:
    moved = stack.file.rename(stack.folder / "moved.toml")
    stack.process.run_once()
    assert "the previous rules stay active" in stack.process.get_status_fields()["waiting_for"]
    moved.rename(stack.file)
    stack.process.run_once()
    assert stack.process.get_status_fields()["waiting_for"] == ""
