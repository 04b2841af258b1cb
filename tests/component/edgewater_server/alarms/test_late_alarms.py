"""Alarms that were over when they were detected: who gets them, in how many messages, and why the others do not."""

from collections import defaultdict
from unittest.mock import patch

import pyarrow as pa
import pytest

from edgewater.cli.main import main
from edgewater_server.alarms.delivery import delivery_queue
from edgewater_server.alarms.receivers.notification import SENT
from edgewater_server.alarms.service import AlarmService
from edgewater_server.alarms.tracking.table import list_alarms
from tests.component.edgewater_server.alarms.test_late_rows import START, Site

DAY_S = 86_400
MAIL = 'mail = "shift@plant.example"'
SETTINGS = f"""
[alarm]
timezone = "UTC"
[mail]
server = "127.0.0.1"
from = "edgewater@plant.example"
[to.shift]
{MAIL}
per_hour = 1
[to.room]
chat = "json://127.0.0.1/"
[to.hook]
http = "http://127.0.0.1/"
[to.lamp]
mqtt = "lamp"
server = "mqtt://127.0.0.1"
text = "ON"
over = "OFF"
[to.valve]
call = "valve"
start = {{ open = 0 }}
[[alarms]]
name = "warm"
above = 8
to = ["shift", "room", "hook", "lamp", "valve"]
reading = "level"
"""


class Depot(Site):
    """A service that records the texts of each delivery, by receiver, instead of sending them."""

    def restart(self, settings=SETTINGS):
        self.file.write_text(settings)
        self.deliveries = defaultdict(list)
        sender = delivery_queue.NotificationSender(self.clock, lambda attempt: attempt.run(self._record))
        self.service = AlarmService(
            self.file, self.folder, self.lake, clock=self.clock, read_status=self._read_status, sender=sender
        )
        self.service.run_once()

    def _record(self, receiver, messages):
        self.deliveries[receiver.name].append([message.fields["text"] for message in messages])
        yield from [SENT] * len(messages)

    def deliver(self):
        for _ in range(3):
            self.clock.advance(delivery_queue.BATCH_DELAY_S + 1)
            self.service.run_once()

    def send_warm_minutes(self, device, age_s=2 * DAY_S, count=1):
        self.send(device, {age_s - 60 * minute: 4 if minute % 2 else 12 for minute in range(2 * count)})

    def list_mailed_devices(self):
        return [[text.split(": ")[1] for text in mail] for mail in self.deliveries["shift"]]

    def list_receivers(self):
        return {(row["told"], row["not_told"]) for row in list_alarms(self.lake.snapshot(), START)}


@pytest.fixture
def depot(tmp_path):
    depot = Depot(tmp_path)
    with depot.lake:
        depot.restart()
        depot.clock.advance(3 * DAY_S)
        yield depot


def test_backlog_reaches_mail_and_chat_in_one_message_and_names_the_others(depot, capsys):
    depot.send_warm_minutes("van", count=200)
    depot.deliver()

    (mail,) = depot.deliveries["shift"]
    assert depot.deliveries == {"shift": [mail], "room": [mail]}
    assert len(set(mail)) == 200
    assert mail[0] == "Over: van: level above 8, 03 Mar 21:58 to 03 Mar 21:59, detected late"
    assert depot.select("edgewater_calls") == []
    not_told = "hook, lamp, valve (only mail and chat get an alarm that is over a day late)"
    assert depot.list_receivers() == {("room, shift", not_told)}

    with patch("edgewater_server.cli.alarms.datetime", now=lambda _: depot.now):
        assert main(["alarms", "list", "--dir", str(depot.folder)]) == 0
    assert f"not notified of 200 alarms: {not_told}" in capsys.readouterr().err


def test_late_alarms_have_their_own_budget_and_join_current_ones_also_after_a_restart(depot):
    depot.send_warm_minutes("first")
    depot.advance()
    depot.restart()
    depot.deliver()
    for device, age_s in (("second", 2 * DAY_S), ("current", 120), ("third", 2 * DAY_S)):
        depot.send_warm_minutes(device, age_s)
        depot.deliver()
    assert depot.list_mailed_devices() == [["first"], ["current", "second"]]

    depot.advance(3600)
    assert depot.list_mailed_devices()[2:] == [["third"]]


@pytest.mark.parametrize(
    ("age_s", "told", "not_told"),
    [
        (DAY_S, "hook, lamp, room, shift", "valve (no function is called for an alarm that is already over)"),
        (4 * DAY_S, "", "shift, room, hook, lamp, valve (it ended before the alarm service first ran)"),
    ],
)
def test_alarm_of_the_last_day_or_before_the_first_run_says_who_was_left_out(depot, age_s, told, not_told):
    depot.send_warm_minutes("van", age_s)
    depot.deliver()
    assert ", ".join(sorted(depot.deliveries)) == told
    assert depot.list_receivers() == {(told, not_told)}


def test_alarm_that_ended_over_thirty_days_ago_is_not_sent(depot):
    depot.clock.advance(40 * DAY_S)
    depot.send_warm_minutes("older", 31 * DAY_S)
    depot.send_warm_minutes("newer", 29 * DAY_S)
    depot.deliver()
    assert depot.list_mailed_devices() == [["newer"]]


@pytest.mark.parametrize(("origin", "told"), [({"function": "probe"}, "room, shift"), ({}, "")])
def test_late_alarm_of_a_table_is_sent_only_if_imports_can_be_told_apart(depot, origin, told):
    depot.restart(SETTINGS.replace('"level"', '"value"\nstream = "loads"'))
    depot.clock.advance(3 * DAY_S)
    rows = depot.build_rows("van", {2 * DAY_S: 12, 2 * DAY_S - 60: 4}, **origin)
    depot.lake.write({"loads": pa.Table.from_pylist(rows)})
    depot.deliver()

    ((_, not_told),) = depot.list_receivers()
    assert ", ".join(sorted(depot.deliveries)) == told
    assert ("loads has no column function" in not_told) == (not told)


def test_waiting_late_alarm_is_not_sent_to_a_program_that_replaces_the_mail_address(depot):
    depot.send_warm_minutes("van")
    depot.advance()
    depot.restart(SETTINGS.replace(MAIL, 'http = "http://127.0.0.1/shift"'))
    depot.deliver()

    ((told, _),) = depot.list_receivers()
    assert [*depot.deliveries] == ["room"]
    assert told == "room, shift (dropped: only mail and chat get late alarms)"
