"""Rules on states: their messages, warnings and settings. The model test checks when their alarms are open."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow as pa
import pytest

from edgewater.errors import SettingsError
from edgewater.protocol.reading_values import convert_message_text
from edgewater_server.alarms.rule_checks.backtest import backtest_rules
from edgewater_server.alarms.rule_checks.coverage import measure_coverage
from edgewater_server.alarms.thresholds.values import SeriesKey, read_latest_times
from lake.devices.registry import update_registry
from lake.tables.schema import READINGS, READINGS_TEXT
from lake.tables.staging import PositionUpdate
from lake.user_transactions.commit import publish_all
from tests.component.edgewater_server.alarms.test_service import AlarmSetup
from tests.component.edgewater_server.alarms.thresholds.test_rules import alarms
from tests.support.cases import as_extended

RULE = '[[alarms]]\nname = "stoppage"\nreading = "mode"\nfor = "5m"\nto = "me"\n'
FAULT = RULE + 'equals = "FAULT"\n'
NOT_OK = RULE + 'not_equals = "OK"\n'
LIMIT = RULE + "above = 1.5\n"


def send(stack: AlarmSetup, value: float | str, minutes_ago: int, stream: str = "") -> datetime:
    """Store a value that arrived on time, and evaluate the rules. Return its time."""
    at = datetime.now(UTC) - timedelta(minutes=minutes_ago)
    row = {"device": "press", "ts": at, "received_at": at, "epoch": 1, "seq": 100_000 - minutes_ago, "row": 0}
    if stream:
        stack.lake.write({stream: pa.Table.from_pylist([{**row, "mode": value}])})
    else:
        table, schema = ("readings_text", READINGS_TEXT) if isinstance(value, str) else ("readings", READINGS)
        stack.lake.write({table: pa.Table.from_pylist([{**row, "name": "mode", "value": value}], schema)})
    stack.process.run_once()
    return at


def register(stack: AlarmSetup, device: str, key: str, value: str) -> None:
    update_registry(stack.lake, {device: {key: value}}, datetime.now(UTC))


def list_warnings(stack: AlarmSetup) -> list[str]:
    stack.process.run_once()
    return [notice["text"] for notice in stack.process.get_status_fields()["notices"]]


@pytest.mark.parametrize("stream", ["", "presses"])
@pytest.mark.parametrize(
    "rule",
    [FAULT, NOT_OK, pytest.param(RULE + "not_equals = 0\n", marks=pytest.mark.extended)],
    ids=["equals", "not a text", "not a number"],
)
def test_lasting_text_raises_an_alarm_until_it_is_unavailable(tmp_path: Path, stream: str, rule: str) -> None:
    stack = AlarmSetup(tmp_path, rule + (f'stream = "{stream}"\n' if stream else ""))
    stack.process.run_once()
    since = send(stack, "FAULT", 20, stream)
    assert stack.texts() == ["press: mode is FAULT"]

    stack.process = stack.start_service()
    until = send(stack, "UNAVAILABLE", 2, stream)
    assert alarms(stack, "since, until, reason") == [(since, until, "its reading is unavailable")]

    rules, snapshot = stack.process.rules, stack.lake.snapshot()
    (replayed,) = backtest_rules(stack.lake, rules, lambda _: {}, since - timedelta(hours=1), {})
    assert (replayed.since, replayed.until) == (since, until)

    coverage = measure_coverage(snapshot, rules)["stoppage"]
    assert (coverage.text, coverage.warning) == ("on 1 device", "")
    key = SeriesKey("press", "mode", stream)
    assert read_latest_times(snapshot, [key], since, with_text=True) == {key: since}


def test_not_equals_finds_a_number_between_two_normal_ones(tmp_path: Path) -> None:
    stack = AlarmSetup(tmp_path, RULE + "not_equals = [0, 2]\n")
    first, since, until = (send(stack, value, minutes_ago) for value, minutes_ago in ((0, 30), (1, 20), (2, 10)))
    assert alarms(stack, "since, until") == [(since, until)]

    (replayed,) = backtest_rules(stack.lake, stack.process.rules, lambda _: {}, first, {})
    assert (replayed.since, replayed.until) == (since, until)


def test_not_equals_sees_an_uncommitted_text_that_another_rule_accepts(tmp_path: Path) -> None:
    lenient = RULE.replace("stoppage", "lenient") + 'not_equals = ["OK", "IDLE"]\n'
    stack = AlarmSetup(tmp_path, NOT_OK + lenient)
    at = send(stack, "OK", 30) + timedelta(minutes=10)
    publish_all(stack.lake)

    rows = []
    for offset, value in enumerate(["OK", "IDLE"], start=1):
        origin = {"device": "press", "ts": at, "received_at": at, "epoch": 1, "seq": 100_000 + offset, "row": 0}
        rows.append(origin | {"name": "mode", "value": value})
        position = PositionUpdate(
            job="readings",
            partition=0,
            origin_transaction=0,
            offset=offset,
            topic_id="",
            last_record_crc=None,
            state=b"",
        )
        assert stack.lake.expose_uncommitted({"readings_text": pa.Table.from_pylist(rows, READINGS_TEXT)}, [position])
        stack.process.run_once()
    assert alarms(stack, "rule, state") == [("stoppage", "raised")]


def test_edit_from_equals_to_not_equals_applies_to_the_last_value(tmp_path: Path) -> None:
    stack = AlarmSetup(tmp_path, RULE + 'equals = "OK"\n')
    since = send(stack, "E17", 20)
    stack.process.close()

    stack.file.write_text(stack.file.read_text().replace("\nequals", "\nnot_equals"))
    stack.start_service().run_once()
    assert alarms(stack, "since, state") == [(since, "raised")]


def test_alarm_with_a_call_stays_open_while_its_reading_is_unavailable(tmp_path: Path) -> None:
    call = '[to.valve]\ncall = "valve"\nstart = { percent = 0 }\n[[calls]]\nfunction = "valve"\n'
    stack = AlarmSetup(tmp_path, FAULT.replace('"me"', '["me", "valve"]') + call)
    send(stack, "FAULT", 50)
    send(stack, "unavailable", 40)
    assert alarms(stack) == [("raised",)]

    until = send(stack, "RUN", 30)
    assert alarms(stack, "until, reason") == [(until, None)]


@pytest.mark.parametrize(("equals", "value"), [('"OFF"', 0), ('"7"', 7), ('["it\'s {name}", 2]', "it's {name}")])
def test_equals_matches_a_state_as_it_is_stored(tmp_path: Path, equals: str, value: float | str) -> None:
    stack = AlarmSetup(tmp_path, f"{RULE}equals = {equals}\n")
    send(stack, value, 20)
    assert stack.texts() == [f"press: mode is {value}"]


@pytest.mark.parametrize("equals", ['""', "[]", "nan", '[["FAULT"]]', "{ a = 1 }"])
def test_equals_that_names_no_state_is_rejected(tmp_path: Path, equals: str) -> None:
    with pytest.raises(SettingsError, match=r"toml:6: equals has"):
        AlarmSetup(tmp_path, f"{RULE}equals = {equals}\n")


def test_rule_for_a_text_warns_if_the_reading_has_only_numbers(tmp_path: Path) -> None:
    stack = AlarmSetup(tmp_path, FAULT)
    send(stack, 2, 20)
    assert "only as a number" in measure_coverage(stack.lake.snapshot(), stack.process.rules)["stoppage"].warning


def test_first_start_finds_a_state_that_began_a_week_ago(tmp_path: Path) -> None:
    stack = AlarmSetup(tmp_path, LIMIT)
    register(stack, "*", "mode.kind", "state")
    since = send(stack, 2, 7 * 24 * 60)
    assert alarms(stack, "since, state") == [(since, "raised")]


@pytest.mark.parametrize(
    ("key", "value", "states"), [("mode.kind", "state", [("raised",)]), ("expected", "retired", [])]
)
def test_waiting_rule_is_a_warning_until_the_registry_settles_it(
    tmp_path: Path, key: str, value: str, states: list[tuple[str]]
) -> None:
    stack = AlarmSetup(tmp_path, LIMIT)
    send(stack, 2, 20)
    stack.process.close()
    stack.process = stack.start_service()
    (warning,) = list_warnings(stack)
    assert warning.startswith("alarm 'stoppage' waits for another reading")
    assert warning.endswith("edgewater devices set press mode.kind=state")

    register(stack, "press", key, value)
    assert not list_warnings(stack)
    assert alarms(stack) == states


@pytest.mark.parametrize(
    ("setting", "values"),
    [("", {1: 2}), ("holds = false\n", {20: 2}), *as_extended(("", {20: 2, 19: 0}), ("", {20: 2, 10: 2}))],
    ids=["not yet due", "on purpose", "recovered", "confirmed"],
)
def test_rule_that_is_not_overdue_is_no_warning(tmp_path: Path, setting: str, values: dict[int, float]) -> None:
    stack = AlarmSetup(tmp_path, LIMIT + setting)
    for minutes_ago, value in values.items():
        send(stack, value, minutes_ago)
    assert not list_warnings(stack)


def test_alarm_continues_when_holds_false_is_new_to_the_stored_rules(tmp_path: Path) -> None:
    """Earlier releases stored the same digest for a rule with `holds = false` as for one without."""
    stack = AlarmSetup(tmp_path, LIMIT)
    since = send(stack, 2, 20)
    send(stack, 2, 10)

    stack.file.write_text(stack.file.read_text().replace(LIMIT, LIMIT + "holds = false\n"))
    stack.start_service().run_once()
    assert alarms(stack, "since, state") == [(since, "raised")]
    assert len(stack.texts()) == 1


@pytest.mark.parametrize(("condition", "expected"), [("equals = 7", [(20, 8)]), ("not_equals = 7", [(8, None)])])
def test_value_that_is_stored_as_a_number_and_a_text_counts_once(tmp_path: Path, condition: str, expected) -> None:
    stack = AlarmSetup(tmp_path, RULE.replace('for = "5m"\n', "") + condition + "\n")
    stack.process.run_once()
    now = datetime.now(UTC)
    for minutes_ago, number in ((20, 7.0), (15, 7.0), (8, None)):
        at = now - timedelta(minutes=minutes_ago)
        row = {"device": "press", "name": "mode", "ts": at, "received_at": at, "epoch": 1, "row": 0}
        seq = 1000 - 2 * minutes_ago
        tables = {"readings_text": pa.Table.from_pylist([{**row, "seq": seq + 1, "value": "007"}], READINGS_TEXT)}
        if number is not None:  # Without its number, the text is a value of its own.
            tables["readings"] = pa.Table.from_pylist([{**row, "seq": seq, "value": number}], READINGS)
        stack.lake.write(tables)
        stack.process.run_once()

    spans = [tuple(ago and now - timedelta(minutes=ago) for ago in span) for span in expected]
    assert alarms(stack, "since, until") == spans


def send_spellings(stack: AlarmSetup, at: datetime, seq: int, *spellings: str) -> None:
    """Store values with one timestamp as a mapping does, and evaluate the rules."""
    origin = {"device": "press", "name": "mode", "ts": at, "received_at": at, "epoch": 1}
    tables = {}
    for index, (table, schema) in enumerate([("readings", READINGS), ("readings_text", READINGS_TEXT)]):
        values = [value for text in spellings if (value := convert_message_text(text)[index]) is not None]
        rows = [{**origin, "seq": seq + index, "row": row, "value": value} for row, value in enumerate(values)]
        if rows:
            tables[table] = pa.Table.from_pylist(rows, schema)
    stack.lake.write(tables)
    stack.process.run_once()


def test_id_in_a_rule_matches_only_its_own_text(tmp_path: Path) -> None:
    long_id = "12345678901234567891"
    messages = [["0E123456"], ["0000E123"], ["7"], ["007"], ["07"], ["0000E123", "0E123456"], [long_id], ["7 %"]]
    messages += [["12345678901234567892"]]
    conditions = {
        "card": ('equals = "0000E123"\nlasts = "1s"', [1, 5]),
        "agent": ('equals = "007"', [3]),
        "long": (f'equals = "{long_id}"', [6]),
        "stranger": ('not_equals = ["0E123456", "0000E123", "007"]', [2, 4, 6]),
        "seven": ("equals = 7", [2, 7]),
    }
    rule = '[[alarms]]\nname = "{}"\nreading = "mode"\nto = "me"\n{}\n'
    stack = AlarmSetup(tmp_path, "".join(rule.format(name, keys) for name, (keys, _) in conditions.items()))
    stack.process.run_once()
    times = [datetime.now(UTC) - timedelta(minutes=20 - index) for index in range(len(messages))]
    for index, spellings in enumerate(messages):
        send_spellings(stack, times[index], 1 + 2 * index, *spellings)

    found = sorted((name, times.index(since), until) for name, since, until in alarms(stack, "rule, since, until"))
    expected = sorted((name, index) for name, (_, indexes) in conditions.items() for index in indexes)
    assert [alarm[:2] for alarm in found] == expected
    assert ("seven", 7, times[8]) in found  # The text `7 %` does not end the alarm of its own number.
    assert "press: mode is 007" in stack.texts()
