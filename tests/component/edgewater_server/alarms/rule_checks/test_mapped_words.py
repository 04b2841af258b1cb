"""The warning about a rule on a word that a mapping stores as a number."""

from __future__ import annotations

from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.rule_checks.mapped_words import check_mapped_words
from edgewater_server.alarms.rule_checks.rule_watch import RuleWatch
from edgewater_server.check.alarms import check_alarms
from lake.commits import open_commits
from lake.tables.schema import READINGS_TEXT
from stream_jobs.mappings.decoding.decode import MessageDecoder
from stream_jobs.mappings.definition.config import parse_mappings
from tests.component.edgewater_server.alarms.rule_checks.test_coverage import rows_of

BOILERS = 'topic = "plant/+"\ndevice = "boiler-{1}"\nvalues = { stopped = 0, off = 2 }\n'
STOPPED = 'reading = "pump"\nequals = "stopped"\n'
MESSAGE = ("plant/7", b'{"pump": "stopped"}')
WARNING = "alarm 'r' misses 'stopped', which mapping m stores as 0 (add 0 to `equals`)"


def write_settings(folder: Path, mapping: str, condition: str) -> Path:
    file = folder / "edgewater.toml"
    file.write_text(f'[[alarms]]\nname = "r"\nto = []\n{condition}\n[[mappings]]\nname = "m"\n{mapping}\n')
    return file


@pytest.mark.parametrize(
    ("mapping", "condition", "message"),
    [
        (BOILERS, STOPPED, MESSAGE),
        (BOILERS, STOPPED + 'device = "boil*"', MESSAGE),
        (BOILERS, STOPPED + 'device = "boiler-7"', MESSAGE),
        (BOILERS, STOPPED + 'device = "press-*"', MESSAGE),
        (BOILERS, 'reading = "pump"\nequals = ["stopped", 0]', MESSAGE),
        (BOILERS, 'reading = "pump"\nequals = "off"', ("plant/7", b'{"pump": "off"}')),
        (BOILERS, 'reading = "pump"\nequals = "jam"', ("plant/7", b'{"pump": "jam"}')),
        (BOILERS + 'fields = ["fan"]', STOPPED, MESSAGE),
        (BOILERS + 'ignore = ["pump"]', STOPPED, MESSAGE),
        (BOILERS + 'fields = ["x"]\nnames = { x = "pump" }', STOPPED, ("plant/7", b'{"x": "stopped"}')),
        (BOILERS + "offset = { pump = 1.5 }", STOPPED, MESSAGE),
        ('preset = "zigbee2mqtt"', 'reading = "state"\nequals = "OPEN"', ("zigbee2mqtt/a", b'{"state": "OPEN"}')),
        ('preset = "zigbee2mqtt"', 'reading = "state"\nequals = "ON"', ("zigbee2mqtt/a", b'{"state": "ON"}')),
        ('preset = "tasmota"', 'reading = "LWT"\nequals = "Offline"', ("tele/a/LWT", b"Offline")),
        ('preset = "tasmota"', 'reading = "Link"\nequals = "Offline"', ("tele/a/STATE", b'{"Link": "Offline"}')),
    ],
)
def test_warning_names_the_number_exactly_if_the_decoder_stores_one_that_the_rule_misses(
    tmp_path: Path, mapping: str, condition: str, message: tuple[str, bytes]
) -> None:
    file = write_settings(tmp_path, mapping, condition)
    rules = AlarmConfig(file)
    rule = rules.alarms["r"]
    items = MessageDecoder(parse_mappings(file, file.read_text())[0], 1000).decode(*message, 1)
    number = next((item.readings.get(rule.reading) for item in items if rule.watches(item.device, {})), None)

    warnings = check_mapped_words(rules, file)
    if number is None or number in rule.equals:
        assert warnings == {}
    else:
        assert f"stores as {number:g} " in warnings["r"]


def test_not_equals_warns_that_it_fires_for_the_mapped_word(tmp_path: Path) -> None:
    file = write_settings(tmp_path, BOILERS, STOPPED.replace("equals", "not_equals"))
    warning = "alarm 'r' also fires for 'stopped', which mapping m stores as 0 (add 0 to `not_equals`)"
    assert check_mapped_words(AlarmConfig(file), file) == {"r": warning}


@pytest.mark.parametrize(("column_type", "warnings"), [("float64", {"r": WARNING}), ("string", {})])
def test_column_loses_the_word_unless_it_has_texts(tmp_path: Path, column_type: str, warnings: dict[str, str]) -> None:
    mapping = BOILERS + f'stream = "boilers"\ncolumns = {{ pump = "{column_type}" }}'
    file = write_settings(tmp_path, mapping, STOPPED + 'stream = "boilers"')
    assert check_mapped_words(AlarmConfig(file), file) == warnings


def test_both_checks_warn_without_a_lake_and_beside_an_invalid_mapping(tmp_path: Path, capsys, monkeypatch) -> None:
    file = write_settings(tmp_path, BOILERS + '[[mappings]]\nname = "broken"\npreset = "none"', STOPPED)
    findings = check_alarms(file, tmp_path, None, ())
    assert (findings.errors, findings.warnings) == ([], [f"{file}:1: {WARNING}"])

    monkeypatch.chdir(tmp_path)
    assert main(["alarms", "check"]) == 0
    assert capsys.readouterr().err.splitlines()[-1] == f"warning: {WARNING}"


def test_status_warns_although_the_reading_has_other_texts_until_the_mapping_is_edited(tmp_path: Path) -> None:
    file = write_settings(tmp_path, BOILERS, STOPPED)
    rules = AlarmConfig(file)
    with open_commits(tmp_path / "lake", create=True) as lake:
        lake.write({"readings_text": rows_of("pump", {"boiler-7": "starting"}, READINGS_TEXT)})
        watch = RuleWatch(lake, lambda: rules, tmp_path, file=file)
        watch.check()
        assert [notice["text"] for notice in watch.add_fields({"notices": []})["notices"]] == [WARNING]

        rules = AlarmConfig(write_settings(tmp_path, BOILERS.replace("stopped = 0, ", ""), STOPPED))
        watch.check()
        assert watch.add_fields({"notices": []})["notices"] == []


@pytest.mark.parametrize(
    ("reading", "state", "is_missed"), [("card", "7", True), ("card", '"7"', False), ("fan", "7", False)]
)
def test_number_is_missed_in_a_field_that_is_stored_as_text(tmp_path: Path, reading, state, is_missed) -> None:
    file = write_settings(tmp_path, BOILERS + 'texts = ["card"]', f'reading = "{reading}"\nequals = {state}')
    warning = "alarm 'r' misses 7, which mapping m stores as text (write it in quotes, as it is sent)"
    assert check_mapped_words(AlarmConfig(file), file) == ({"r": warning} if is_missed else {})
