"""Mail during and after a mute, with the alarm service, a real SMTP server, the command and the console's API."""

import getpass
import json
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

from edgewater.cli.main import main
from edgewater.errors import EdgewaterError
from edgewater_server.alarms.delivery import delivery_queue
from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA, list_alarms
from edgewater_server.console.write_api import apply_change
from tests.component.edgewater_server.alarms.delivery.test_delivery_queue import list_texts, send
from tests.component.edgewater_server.alarms.test_service import AlarmSetup
from tests.support.services.receivers import mail_server, web_server
from tests.support.wait import until

SETTINGS = """\
[[alarms]]
name = "hot"
reading = "temperature"
above = 80
to = ["shift", "tickets"]

[mail]
server = "{mail}"
from = "edgewater@plant.example"

[to.shift]
mail = "shift@plant.example"
per_hour = 100

[to.tickets]
http = "http://{web}/"
"""


@pytest.fixture
def mailbox():
    with mail_server() as box:
        yield box


@pytest.fixture
def webhook():
    with web_server() as server:
        yield server


@pytest.fixture
def stack(tmp_path, monkeypatch, mailbox, webhook):
    """Provide a service whose alarm 1, of the device `oven`, has been mailed."""
    monkeypatch.setattr(delivery_queue, "BATCH_DELAY_S", 0.0)
    setup = AlarmSetup(tmp_path, SETTINGS.format(mail=mailbox.address, web=webhook.address))
    send(setup, oven=90)
    assert take_mails(mailbox) == [["oven: temperature 90, above 80"]]
    return setup


def take_mails(mailbox):
    """Return the messages of each mail that has arrived since the last call."""
    mails = [list_texts(mail) for mail in mailbox.mails]
    mailbox.mails.clear()
    return mails


def change(stack, action, user="anna", **request):
    apply_change(stack.folder, action, json.dumps(request).encode(), user)


def run_command(stack, *arguments):
    assert main(["alarms", *arguments, "--dir", str(stack.folder)]) == 0


def read_alarms(stack):
    since = datetime.now(UTC) - timedelta(days=1)
    return {row["alarm"]: row for row in list_alarms(stack.lake.snapshot(), since)}


def test_mute_holds_back_the_mail_of_a_returning_alarm_until_it_expires(stack, mailbox, webhook):
    change(stack, "mute", alarm=1, duration="1h")
    for value in (20, 91, 20, 92):
        send(stack, oven=value)
    stack.process = stack.start_service()
    send(stack, kiln=95)
    assert take_mails(mailbox) == [["kiln: temperature 95, above 80"]]
    events = [json.loads(request.body)["event"] for request in webhook.requests]
    assert events == ["raised", "ended", "raised", "ended", "raised", "raised"]

    # The shorter mute is set on another alarm than the one that has the hour.
    change(stack, "mute", alarm=3, duration="1s")
    end = read_alarms(stack)[3]["muted_until"]
    until(lambda: stack.process.run_once() or mailbox.mails, what="the mail after the mute")
    assert datetime.now(UTC) >= end

    ((*ends, start),) = [sorted(texts) for texts in take_mails(mailbox)]
    assert [text.partition(",")[0] for text in ends] == ["Over: oven: temperature above 80"] * 2
    assert start == "oven: temperature 92, above 80"
    stack.process.run_once()
    assert take_mails(mailbox) == []


def test_command_shows_and_ends_a_mute_that_was_set_on_an_earlier_alarm(stack, mailbox, capsys):
    change(stack, "mute", alarm=1, duration="7d")
    send(stack, oven=20)
    send(stack, oven=91)
    assert take_mails(mailbox) == []
    end = read_alarms(stack)[1]["muted_until"]
    run_command(stack, "list")
    assert f"{end:%Y-%m-%d %H:%M}" in capsys.readouterr().out.splitlines()[2]

    run_command(stack, "mute", "2", "--for", "0s")
    assert capsys.readouterr().out == "alarm 2 is not muted\n"
    stack.process.run_once()
    (texts,) = take_mails(mailbox)
    assert "oven: temperature 91, above 80" in texts
    users = [(row["muted_by"], row["unmuted_by"]) for row in read_alarms(stack).values()]
    assert users == [("anna", getpass.getuser())] * 2


def test_latest_end_among_the_stored_mutes_is_listed_but_not_for_an_earlier_alarm(stack):
    for value in (20, 91, 20, 92, 20, 93):
        send(stack, oven=value)
    now = datetime.now(UTC)
    ends = {2: now + timedelta(hours=8), 3: now + timedelta(hours=1)}
    rows = [{"alarm": number, "changed_at": now, "muted_until": end} for number, end in ends.items()]
    stack.lake.write({ALARMS: pa.Table.from_pylist(rows, SCHEMA)})

    listed = {number: row["muted_until"] for number, row in read_alarms(stack).items()}
    assert listed == {1: None, 2: ends[2], 3: ends[2], 4: ends[2]}


def test_invalid_request_or_unmuting_without_a_mute_changes_nothing(stack):
    before = read_alarms(stack)
    for duration in ("", "soon", "-1h", "nan", 60):
        with pytest.raises(EdgewaterError):
            change(stack, "mute", alarm=1, duration=duration)
    for request in ({}, {"note": "x" * 1001}, {"note": "\ud800"}, {"note": "mine", "seen_note": "an older one"}):
        with pytest.raises(EdgewaterError):
            change(stack, "note", alarm=1, **request)
    change(stack, "mute", alarm=1, duration="0s")
    assert read_alarms(stack) == before


def test_mute_lasts_as_long_as_it_says_or_is_refused(stack):
    start = datetime.now(UTC)
    change(stack, "mute", alarm=1, duration="99999d")
    with pytest.raises(EdgewaterError, match="at most 1,000 years"):
        change(stack, "mute", alarm=1, duration="9999y")

    (row,) = stack.lake.snapshot().query(f"SELECT muted_until FROM {ALARMS}").dicts()
    assert (row["muted_until"] - start).days == 99_999
