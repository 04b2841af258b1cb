"""What a later release has stored stays readable, although the types list only today's values."""

from datetime import UTC, datetime

import msgspec

from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.receivers.destinations import Destination, DestinationBook
from edgewater_server.alarms.tracking.tracker import AlarmRecord


def test_receiver_of_an_unknown_kind_does_not_hide_the_other_destinations(tmp_path):
    file = tmp_path / "destinations.json"
    log = Receiver("log", "file", ("alarms.jsonl",))
    DestinationBook(file).set_receivers({"log": log, "phone": Receiver("phone", "sms", ("112",))})

    assert DestinationBook(file)[Destination("log", "alarms.jsonl")] == log


def test_alarm_with_an_unknown_state_is_read():
    texts = dict.fromkeys(("rule", "kind", "severity", "device", "site", "reading", "text", "subject", "told"), "")
    since = datetime(2026, 1, 1, tzinfo=UTC)
    row = {**texts, "alarm": 1, "state": "shelved", "since": since, "condition_since": since}

    assert msgspec.convert(row, AlarmRecord).state == "shelved"
