"""Alarms: what the file may say, what is one, who hears of it, and what a receiver that fails gets."""

from __future__ import annotations

import json
import os
import subprocess
import threading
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
from edgewater_server.alarms import delivery_queue, receivers
from edgewater_server.alarms.config import Rules
from edgewater_server.alarms.no_data_rules import Silences
from edgewater_server.alarms.outbox import MESSAGES
from edgewater_server.alarms.receivers import topic_of
from edgewater_server.alarms.service import AlarmProcess
from lake.commits import Commits, open_commits
from lake.devices.registry import change
from lake.tables.schema import READINGS
from tests.kit.processes import edgewater
from tests.kit.wait import DEADLINE_S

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


class TestFile:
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
            (SILENT + 'reading = "t"', "reading cannot be used with silent"),
            (HOT + 'hours = "22:00-06:00"', "hours needs a time zone"),
            (HOT + 'hours = "nights"\n[alarm]\ntimezone = "UTC"', "invalid hours 'nights'"),
            (HOT + '[alarm]\ntimezone = "Vienna"', "there is no time zone 'Vienna'"),
            (HOT + 'times = "3 of 5"', "do not combine it with for"),
            (HOT + 'text = "{valu}"', "there is no field {valu}; did you mean value?"),
            (SILENT.replace('silent = "10m"', 'sql = "SELEC 1 2"'), "edgewater.toml:3: sql: "),
            (SILENT.replace('silent = "10m"', 'table = "worn"'), "how long a row keeps the alarm open"),
            ('[[results]]\ntable = "t"\nto = "us"\n[to.us]\nchat = "env:X"', "us accepts alarms, not rows"),
            (HOT + HOT, "there are two alarms named 'too hot'"),
            ("", "has no [[alarms]] table"),
            (
                HOT + '[to.erp]\nhttp = "https://a"\nsecret = "x"',
                "secret is in plain text, but this file gets copied and displayed; use",
            ),
            (
                HOT + '[to.erp]\nhttp = "https://a"\nfile = "b"',
                "[to.erp] needs one of mail, chat, http, mqtt,",
            ),
            (HOT + '[to.us]\nmail = "a@b"', "needs a section [mail]"),
            (HOT + '[to.lamp]\nmqtt = "lamp"', "mqtt and kafka need server"),
            (HOT + '[to.lamp]\nmqtt = "lamp"\nserver = "mqtt://a:b@c"', "server's password is in plain text"),
            (HOT + '[to.lamp]\nmqtt = "lamp"\nserver = "mqtt://c"\ntext = "ON"', "text and over must be set together"),
            (HOT + '[to.db]\npython = "store.py"', "write the file and its function"),
            (HOT + '[to.db]\npython = "store.py:store"', "store.py does not exist"),
        ],
    )
    def test_mistakes(self, tmp_path: Path, text: str, why: str) -> None:
        """With the line, and what was meant."""
        file = tmp_path / "edgewater.toml"
        file.write_text(f"{text}\n{ME.format('x')}")
        with pytest.raises(SettingsError) as caught:
            Rules(file)
        assert why in str(caught.value)


def readings(
    *values: float, device: str = "boiler-1", seq: int = 1, ago_s: float = 600, every_s: float = 10
) -> pa.Table:
    """One device's temperatures, which came lately."""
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


class Patient(AlarmProcess):
    """Without a stack around it; each look judges everything, and waits for what it sends."""

    def _document(self):
        devices = {"devices": [], "known": 0}
        hearing = {"at": 0.0, "processes": [{"name": "bridge", "state": "running"}], "bridges": [], "devices": devices}
        return {**hearing, "partitions": {"0": {"offset": 0, "end": 0}}}

    def look(self) -> None:
        self._stack_at_s = 0.0
        if self._is_loaded:
            self._asked._due_s.clear()
            for results in self._results:
                results._due_s = 0.0
        super().look()
        self._sender.wait(DEADLINE_S)
        self._sender.collect(self._messages, self._tick())
        self._store(everything=False)


class Stack:
    """A lake with an alarm process beside it, and what its receiver got."""

    def __init__(self, folder: Path, text: str) -> None:
        self.folder, self.told = folder, folder / "told.jsonl"
        self.file = folder / "edgewater.toml"
        self.file.write_text(text + ME.format(self.told))
        self.lake: Commits = open_commits(folder / "lake", create=True)
        self.process = self.started()

    def started(self) -> AlarmProcess:
        """Another one, as after a kill."""
        return Patient(self.file, self.folder, self.lake)

    def texts(self) -> list[str]:
        """What was told, in order."""
        return [json.loads(line)["text"] for line in self.told.read_text().splitlines()] if self.told.exists() else []


@pytest.fixture
def stack(tmp_path: Path) -> Stack:
    """Without a status: this is about readings."""
    return Stack(tmp_path, HOT)


class TestLimits:
    @pytest.mark.slow
    def test_from_the_beginning_to_the_end(self, stack: Stack) -> None:
        """Said once each, with what the register knows; a peak is nothing, a value between the limits ends nothing."""
        change(stack.lake, {"boiler-1": {"name": "Boiler 3", "temperature.unit": "°C"}}, datetime.now(UTC))
        stack.lake.write({"readings": readings(95, 70, 95, 95, 95, 95)})
        stack.process.look()
        stack.process.look()
        assert stack.texts() == ["Boiler 3: temperature 95 °C, above 80 °C"]
        stack.lake.write({"readings": readings(78, 78, 74, seq=10, ago_s=300)})
        stack.process.look()
        stack.started().look()
        (_, second) = stack.texts()
        assert second.startswith("Over: Boiler 3: temperature above 80 °C, ")

    def test_late_rows_take_it_back(self, stack: Stack) -> None:
        """Those who heard of it hear that, and nobody else."""
        stack.lake.write({"readings": readings(95, 95, 95, 95, every_s=20)})
        stack.process.look()
        stack.lake.write({"readings": readings(60, 60, 60, ago_s=590, every_s=20, seq=20)})
        stack.process.look()
        (first, second) = stack.texts()
        assert second == f"Taken back, by readings that came late: {first}"

    def test_what_is_killed_goes_on(self, stack: Stack) -> None:
        """A message that was kept and not sent is sent by the next process, with its id."""
        stack.lake.write({"readings": readings(95, 95, 95, 95, 95)})
        stack.process._sender.turn = lambda *_: None  # type: ignore[method-assign]  # killed before it is sent
        stack.process.look()
        assert stack.texts() == []
        with lake.open(stack.folder / "lake") as here:
            (waiting,) = here.query(f"FROM {MESSAGES}").dicts()
        stack.started().look()
        assert [json.loads(line)["id"] for line in stack.told.read_text().splitlines()] == [waiting["message"]]

    def test_a_changed_file(self, stack: Stack) -> None:
        """Counts when it is whole."""
        stack.file.write_text("[[alarms]]")
        stack.process.look()
        assert list(stack.process.rules.alarms) == ["too hot"]
        stack.file.write_text(HOT.replace("too hot", "hot") + ME.format(stack.told))
        stack.process.look()
        assert list(stack.process.rules.alarms) == ["hot"]


class Watched:
    """Devices as a status has them, and an alarm of ten minutes' silence."""

    def __init__(self, folder: Path, sites: dict[str, str] | None = None) -> None:
        file = folder / "edgewater.toml"
        file.write_text(SILENT + ME.format("x"))
        self.rules = Rules(file)
        self.sites = sites or {}
        self.silences = Silences()
        self.not_listed = 0

    def look(self, at: float, bridge: str = "running", **seen: float) -> list[tuple[str, bool]]:
        """Device or site, and whether it is over."""
        devices = [{"device": name, "seen_at": seen_at, "ended": False} for name, seen_at in seen.items()]
        document = {
            "at": at, "processes": [{"name": "bridge", "state": bridge}], "bridges": [],
            "devices": {"devices": devices, "known": len(devices) + self.not_listed},
        }  # fmt: skip
        found = self.silences.look(
            document, self.rules.alarms.values(), lambda name: {"site": self.sites.get(name, "")}, self.sites
        )
        return [(one.device or f"all of {one.site}", one.until is not None) for one in found]


class TestSilence:
    def test_it_is_told_from_a_pipeline_that_is_away(self, tmp_path: Path) -> None:
        """After the bridge is back a device has its full time."""
        watched = Watched(tmp_path)
        assert watched.look(1000, pump=990) == []
        assert watched.look(1500, "down", pump=990) == []
        assert watched.look(1700, pump=990) == []
        assert watched.look(2250, pump=990) == []
        assert watched.look(2310, pump=990) == [("pump", False)]
        assert watched.look(2400, "down", pump=990) == [("pump", False)]
        assert watched.look(2500, pump=2499) == [("pump", True)]
        assert watched.look(2510, pump=2509) == []

    def test_who_is_not_listed_may_be_heard(self, tmp_path: Path) -> None:
        """A registered device is missed only where the status has all that are heard."""
        watched = Watched(tmp_path, {"pump": ""})
        watched.not_listed = 1
        assert watched.look(1000) == watched.look(2000) == []
        watched.not_listed = 0
        assert watched.look(2001) == [("pump", False)]

    def test_one_of_a_site(self, tmp_path: Path) -> None:
        """When another one there is heard after it was due."""
        watched = Watched(tmp_path, {"a": "north", "b": "north"})
        assert watched.look(1000, a=1000, b=1000) == []
        assert watched.look(1610, a=1000, b=1590) == []
        assert watched.look(1620, a=1000, b=1615) == [("a", False)]

    def test_a_site_as_a_whole(self, tmp_path: Path) -> None:
        """Is one alarm; when it is back its devices have their full time."""
        watched = Watched(tmp_path, dict.fromkeys("abc", "north"))
        assert watched.look(1000, a=1000, b=1000, c=990) == []
        assert watched.look(1601, a=1000, b=1000, c=990) == [("all of north", False)]
        assert watched.look(3000, a=1000, b=1000, c=990) == [("all of north", False)]
        assert watched.look(3010, a=3005, b=1000, c=990) == [("all of north", True)]
        assert watched.look(3300, a=3300, b=3100, c=990) == []
        assert watched.look(3700, a=3690, b=3690, c=990) == [("c", False)]

    def test_one_that_never_came(self, tmp_path: Path) -> None:
        """It is registered, so it is missed; without a word of its end where it is not expected any more."""
        watched = Watched(tmp_path, {"new": ""})
        assert watched.look(1000, a=1000) == []
        assert watched.look(1610, a=1600) == [("new", False)]
        watched.silences = Silences([])
        assert watched.look(1620, a=1600) == []

    def test_the_end_is_told_after_a_restart(self, stack: Stack, monkeypatch: pytest.MonkeyPatch) -> None:
        """To whom the beginning was told by the process before."""
        document = {
            "at": 1000.0, "processes": [{"name": "bridge", "state": "running"}], "bridges": [],
            "devices": {"devices": [{"device": "pump-7", "seen_at": 1000.0, "ended": False}], "known": 1},
        }  # fmt: skip
        monkeypatch.setattr(Patient, "_document", lambda _: {**document, "partitions": {}})
        stack.file.write_text(SILENT + ME.format(stack.told))
        process = stack.started()
        process.look()
        document["at"] = 1700.0
        process.look()
        process = stack.started()
        process.look()
        document["devices"]["devices"][0]["seen_at"] = 1750.0  # type: ignore[index]
        process.look()
        (first, second) = stack.texts()
        assert first.startswith("pump-7: silent since ")
        assert second.startswith("Over: pump-7: silent, ")


class Server(HTTPServer):
    """Answers with `answers`, one after the other, then 200; keeps what came."""

    answers: list[int]
    came: list[tuple[str, dict[str, Any]]]


class Handler(BaseHTTPRequestHandler):
    """Of `Server`."""

    server: Server

    def do_POST(self) -> None:
        """Any path."""
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.came.append((self.headers["webhook-id"], body))
        self.send_response(self.server.answers.pop(0) if self.server.answers else 200)
        self.send_header("Location", "/elsewhere")
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        """Nothing."""


@pytest.fixture
def server() -> Iterator[Server]:
    """On a port of its own."""
    with Server(("127.0.0.1", 0), Handler) as found:
        found.answers, found.came = [], []
        threading.Thread(target=found.serve_forever, daemon=True).start()
        yield found
        found.shutdown()


class TestSending:
    def hot(self, stack: Stack, to: str) -> AlarmProcess:
        """An alarm that tells `to`, and waits for no pause."""
        stack.file.write_text(HOT + to)
        stack.lake.write({"readings": readings(95, 95, 95, 95, 95)})
        return stack.started()

    def test_a_server_that_fails_gets_it_again(
        self, stack: Stack, server: Server, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """With the same id; a redirect is not followed."""
        monkeypatch.setattr(delivery_queue, "_PAUSES", (0.0, 0.0))
        server.answers = [500, 302]
        process = self.hot(stack, f'[to.me]\nhttp = "http://127.0.0.1:{server.server_port}/hook"')
        process.look()
        assert "[to.me]: HTTP status 500" in process.fields()["waiting_for"]
        process.look()
        process.look()
        assert len({identifier for identifier, _ in server.came}) == 1
        assert len(server.came) == 3
        assert server.came[0][1]["text"] == "boiler-1: temperature 95, above 80"
        assert process.fields()["messages_waiting"] == 0

    def test_what_is_refused_is_put_aside(self, stack: Stack, server: Server) -> None:
        """It would hold up all that follow."""
        server.answers = [422]
        process = self.hot(stack, f'[to.me]\nhttp = "http://127.0.0.1:{server.server_port}/hook"')
        process.look()
        assert process.fields()["messages_waiting"] == 0
        with lake.open(stack.folder / "lake") as here:
            assert here.query(f"SELECT answer FROM {MESSAGES}").dicts() == [{"answer": "refused with 422"}]

    def test_a_function(self, stack: Stack) -> None:
        """Gets a list; what it raises has them sent again."""
        code = """
def store(messages):
    with open({!r}, "a") as file:
        print(*(one["text"] for one in messages), file=file)
    {}
"""
        (stack.folder / "to_db.py").write_text(code.format(str(stack.told), "raise ValueError('full')"))
        process = self.hot(stack, '[to.me]\npython = "to_db.py:store"')
        process.look()
        assert process.fields()["waiting_for"] == "[to.me]: to_db.py:store: ValueError: full"
        (stack.folder / "to_db.py").write_text(code.format(str(stack.told), "pass"))
        stack.started().look()
        assert stack.told.read_text() == "boiler-1: temperature 95, above 80\n" * 2

    @pytest.mark.slow
    def test_a_lamp(self, stack: Stack, monkeypatch: pytest.MonkeyPatch) -> None:
        """Stays on while any alarm of its device lasts."""
        came: list[tuple[str, str]] = []

        def published(receiver: Any, messages: Any) -> Iterator[str]:
            for one in messages:
                came.append((topic_of(receiver.places[0], one.fields), one.fields["event"]))
                yield "sent"

        monkeypatch.setitem(receivers._ONE_BY_ONE, "mqtt", published)
        lamp = '[to.me]\nmqtt = "lamps/{device}"\nserver = "mqtt://127.0.0.1"\ntext = "ON"\nover = "OFF"'
        process = self.hot(stack, HOT.replace("too hot", "hotter").replace("80", "90").replace("75", "85") + lamp)
        process.look()
        stack.lake.write({"readings": readings(82, seq=10, ago_s=300)})
        process.look()
        stack.lake.write({"readings": readings(20, seq=20, ago_s=200)})
        process.look()
        assert came == [("lamps/boiler-1", event) for event in ("raised", "raised", "ended")]
        assert process.fields()["messages_waiting"] == 0


def test_a_name_with_letters_that_the_locale_lacks(tmp_path: Path) -> None:
    """Is shown by their numbers."""
    (tmp_path / "a.toml").write_text('[[alarms]]\nname = "zu heiß"\nsilent = "1m"\nto = []', "utf-8")
    command = edgewater("alarms", "check", "--config", tmp_path / "a.toml")
    done = subprocess.run(command, env={**os.environ, "PYTHONIOENCODING": "ascii"}, capture_output=True, check=False)
    assert (done.returncode, rb"zu hei\xdf" in done.stdout) == (0, True), done.stderr


def test_the_past(stack: Stack, capsys: pytest.CaptureFixture[str]) -> None:
    """What would have been, told to nobody."""
    stack.file.write_text(HOT + SILENT + ME.format(stack.told))
    stack.lake.write({"readings": readings(95, 95, 95, 95, 95, 20, 95, 95, 95, 95)})
    command = ["alarms", "test", "--dir", str(stack.folder), "--config", str(stack.file), "--since", "3 h"]
    assert main(command) == 0
    printed = capsys.readouterr().out
    assert printed.endswith("too hot: 2 times, 1 still open\nsilent: 0 times\n")
    assert "boiler-1: temperature 95, above 80" in printed
    assert stack.texts() == []
