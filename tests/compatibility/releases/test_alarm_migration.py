"""Test that open alarms and unsent messages of a release continue. `write_alarm_sample.py` lists them."""

import email
import email.policy
import json
import re
from collections import defaultdict
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import Envelope

from edgewater.system.clock import ManualClock, read_utc
from edgewater_server.alarms.service import AlarmService
from edgewater_server.alarms.tracking.table import list_alarms, mute_alarm, set_note
from edgewater_server.console.dashboards.current_values import query_open_alarms
from lake.commits import Commits, open_commits
from lake.devices.registry import update_registry
from lake.tables.schema import READINGS
from tests.compatibility.releases.samples import list_stack_cases, releases_with, unpacked
from tests.support.fakes.ingest_status import build_ingest_status
from tests.support.ports import free_port
from tests.support.wait import DEADLINE_S, until

STOPPED_AT = datetime(2025, 1, 15, 12, 3, tzinfo=UTC)
MUTED_FOR = timedelta(hours=8)
UNSENT = [("door open", "ended"), ("service due", "raised"), ("pressure", "raised")]
RECIPIENTS = ("anna@plant.example", "ben@plant.example")


class Mailboxes:
    """A mail server's handler that keeps each recipient's messages, without the details below them."""

    def __init__(self) -> None:
        self.lines = defaultdict[str, list[str]](list)

    async def handle_DATA(self, _server: object, _session: object, envelope: Envelope) -> str:  # noqa: N802 - aiosmtpd's name
        mail = email.message_from_bytes(envelope.original_content or b"", policy=email.policy.default)
        for recipient in envelope.rcpt_tos:
            lines = mail.get_content().splitlines()
            self.lines[recipient] += [line for line in lines if not re.fullmatch(r"|Alarm \d+|  \w+: .*", line)]
        return "250 OK"


class UpgradedStack:
    """Today's alarm service on the sample in the current folder, with a manual clock and receivers that work again."""

    def __init__(self, lake: Commits, mailboxes: Mailboxes) -> None:
        self.lake = lake
        self.mailboxes = mailboxes
        self.clock = ManualClock(int(STOPPED_AT.timestamp() * 1e6))
        self.online: set[str] = set()
        self.has_stored_failures = any(
            row.get("failed_at") for row in lake.snapshot().query("FROM edgewater_messages").dicts()
        )

    def is_about_outage(self, text: str) -> bool:
        """A release that stores since when a receiver fails hands on that outage, which then raises its own alarm."""
        return self.has_stored_failures and "Alarms do not reach" in text

    def run(self, *, held_back: int = 0) -> None:
        """Run a new service until it has sent all messages but `held_back` ones for each recipient."""
        service = AlarmService(
            Path("edgewater.toml"), Path("data"), self.lake, clock=self.clock, read_status=self._read_status
        )
        for _ in range(8):  # Two minutes are enough for the silence, the query and the delay of mails.
            self.clock.advance(15)
            service.run_once()

        def is_done() -> bool:
            self.clock.advance(1)
            service.run_once()
            return bool(service.get_status_fields()["messages_waiting"] <= held_back * len(RECIPIENTS))

        until(is_done, what="the messages to be sent")
        assert service.get_status_fields()["waiting_for"] == ""
        service.close(DEADLINE_S)

    def _read_status(self, _needs_devices: bool) -> Any:
        now_s = self.clock.time_us() / 1e6
        return build_ingest_status(now_s, dict.fromkeys(self.online, now_s))

    def send(self, **values: float) -> None:
        now = read_utc(self.clock)
        shared = {"ts": now, "received_at": now, "device": "boiler-1", "epoch": 1, "seq": int(now.timestamp())}
        rows = [{**shared, "row": row, "name": name, "value": values[name]} for row, name in enumerate(values)]
        self.lake.write({"readings": pa.Table.from_pylist(rows, READINGS)})

    def query(self, sql: str) -> list[tuple[Any, ...]]:
        return [tuple(row.values()) for row in self.lake.snapshot().query(sql).dicts()]

    def read_pager(self) -> list[dict[str, str]]:
        """Return the messages that the pager has received, which must be the same at both of its addresses."""
        day, night = (Path("pager", f"{name}.jsonl").read_text("utf-8") for name in ("day", "night"))
        assert day == night
        return [json.loads(line) for line in day.splitlines() if not self.is_about_outage(line)]

    def assert_mailed(self, messages: list[dict[str, str]]) -> None:
        for recipient in RECIPIENTS:
            lines = [line for line in self.mailboxes.lines[recipient] if not self.is_about_outage(line)]
            assert sorted(lines) == sorted(message["text"] for message in messages)


@pytest.fixture(params=releases_with("alarms.tar.xz"), ids=lambda release: release.name)
def stack(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[UpgradedStack]:
    monkeypatch.chdir(unpacked(request.param, "alarms", tmp_path))
    Path("pager").mkdir()
    mailboxes, port, settings = Mailboxes(), free_port(), Path("edgewater.toml")
    settings.write_text(re.sub(r"127\.0\.0\.1:\d+", f"127.0.0.1:{port}", settings.read_text()))
    server = Controller(mailboxes, hostname="127.0.0.1", port=port, ready_timeout=DEADLINE_S)
    server.start()
    with open_commits(Path("data/lake").absolute()) as lake:
        yield UpgradedStack(lake, mailboxes)
    server.stop()


def list_events(messages: list[dict[str, str]]) -> list[tuple[str, str]]:
    return [(message["alarm"], message["event"]) for message in messages]


@pytest.mark.parametrize("release", releases_with("alarms.tar.xz"), ids=lambda release: release.name)
def test_alarms_are_listed_with_their_states(release: Path, tmp_path: Path) -> None:
    with open_commits(unpacked(release, "alarms", tmp_path) / "data/lake") as lake:
        alarms = list_alarms(lake.snapshot(), STOPPED_AT - timedelta(days=1))

    assert sorted((row["alarm"], row["rule"], row["state"]) for row in alarms) == [
        (1, "too hot", "raised"),
        (2, "door open", "ended"),
        (3, "silent", "raised"),
        (4, "service due", "raised"),
        (5, "pressure", "raised"),
    ]


@pytest.mark.extended
def test_unsent_messages_and_the_ends_of_open_alarms_are_delivered_once_a_year_later(stack: UpgradedStack) -> None:
    check_deliveries(stack, pause=timedelta(days=400))


@pytest.mark.parametrize("stack", list_stack_cases("alarms.tar.xz"), indirect=True)
def test_unsent_messages_and_the_ends_of_open_alarms_are_delivered_once(stack: UpgradedStack) -> None:
    check_deliveries(stack, pause=timedelta(minutes=1))


def test_alarms_stored_without_muted_by_open_whole_and_take_a_mute_and_a_note(tmp_path: Path) -> None:
    (release,) = (release for release in releases_with("alarms.tar.xz") if release.name == "fa8fc09e")
    with open_commits(unpacked(release, "alarms", tmp_path) / "data/lake") as lake:
        stored = {row["alarm"]: row for row in list_alarms(lake.snapshot(), STOPPED_AT - timedelta(days=1))}
        assert stored.keys() == {1, 2, 3, 4, 5}
        assert (stored[1]["note"], stored[1]["noted_by"]) == ("on my way", None)
        assert stored[5]["muted_until"] > STOPPED_AT
        assert {(row["muted_by"], row["unmuted_by"]) for row in stored.values()} == {(None, None)}
        assert len(query_open_alarms(lake.snapshot(), None)) == 4

        mute_alarm(lake, 5, "ben", 3600)
        set_note(lake, 1, "ben", "valve replaced")
        changed = {row["alarm"]: row for row in list_alarms(lake.snapshot(), STOPPED_AT - timedelta(days=1))}

    assert changed[5]["muted_by"] == "ben"
    assert changed[1] | {"changed_at": None} == stored[1] | {
        "changed_at": None,
        "note": "valve replaced",
        "noted_by": "ben",
    }
    assert [changed[number] for number in (2, 3, 4)] == [stored[number] for number in (2, 3, 4)]


def check_deliveries(stack: UpgradedStack, pause: timedelta) -> None:
    unsent = stack.query("SELECT DISTINCT message FROM edgewater_messages WHERE sent_at IS NULL")
    is_muted = pause < MUTED_FOR
    stack.clock.advance(pause.total_seconds())
    stack.run(held_back=int(is_muted))
    messages = stack.read_pager()
    assert list_events(messages) == UNSENT
    assert {(message["id"],) for message in messages} == set(unsent)
    stack.assert_mailed(messages[:2] if is_muted else messages)

    # The mute ends, and a second low reading completes the delay that began under the release.
    stack.clock.advance(MUTED_FOR.total_seconds())
    stack.send(level=5)
    stack.run()
    messages = stack.read_pager()
    assert list_events(messages) == [*UNSENT, ("level low", "raised")]
    assert datetime.fromisoformat(messages[-1]["since"]) < STOPPED_AT
    stack.assert_mailed(messages)

    stack.send(temperature=20, pressure=1, level=50)
    update_registry(stack.lake, {"boiler-1": {"label.service": "done"}}, read_utc(stack.clock))
    stack.online.add("pump-7")
    stack.run()
    messages = stack.read_pager()
    rules = ("too hot", "door open", "silent", "service due", "pressure", "level low")
    assert sorted(list_events(messages[4:])) == sorted((rule, "ended") for rule in rules if rule != "door open")
    stack.assert_mailed(messages)
    alarms = stack.query("SELECT alarm, state, text, rule, confirmed_by FROM edgewater_alarms ORDER BY alarm")
    assert [alarm[:2] for alarm in alarms] == [(number + 1, "ended") for number in range(len(alarms))]
    assert [alarm[3:] for alarm in alarms if not stack.is_about_outage(alarm[2])] == [
        (rule, "anna" if rule == "too hot" else None) for rule in rules
    ]
