"""A rule on a word that a mapping stores as a number matches that number, or gets a warning."""

from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater.system.clock import SystemClock
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.rules_file import RulesFile
from edgewater_server.alarms.rule_checks.mapped_words import check_mapped_words
from edgewater_server.alarms.rule_checks.rule_watch import RuleWatch
from edgewater_server.operations.check.alarms import check_alarms
from lake.commits import open_commits
from lake.tables.schema import READINGS_TEXT
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from tests.component.edgewater_server.alarms.rule_checks.test_coverage import rows_of

BOILERS = 'topic = "plant/+"\ndevice = "boiler-{1}"\nvalues = { stopped = 0, off = 2 }\n'
STOPPED = 'reading = "pump"\nequals = "stopped"\n'
MESSAGE = ("plant/7", b'{"pump": "stopped"}')
SHARED = BOILERS.replace("off = 2", "idle = 0")
SECOND = '[[mappings]]\nname = "n"\ntopic = "works/+"\ndevice = "{1}"\n'
WARNING = (
    "alarm 'r' misses 'stopped', which mapping m stores as 0 "
    "(that number also stands for 'idle'; add 0 to `equals` if it is what you mean)"
)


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
        (BOILERS + 'fields = ["fan"]\nskip_unmatched = true', STOPPED, MESSAGE),
        (BOILERS + 'ignore = ["pump"]', STOPPED, MESSAGE),
        (BOILERS + 'texts = ["pump"]', STOPPED, MESSAGE),
        (BOILERS + 'fields = ["x"]\nnames = { x = "pump" }', STOPPED, ("plant/7", b'{"x": "stopped"}')),
        (BOILERS + "offset = { pump = 1.5 }", STOPPED, MESSAGE),
        ('preset = "zigbee2mqtt"', 'reading = "state"\nequals = "OPEN"', ("zigbee2mqtt/a", b'{"state": "OPEN"}')),
        ('preset = "zigbee2mqtt"', 'reading = "state"\nequals = "ON"', ("zigbee2mqtt/a", b'{"state": "ON"}')),
        ('preset = "tasmota"', 'reading = "LWT"\nequals = "Offline"', ("tele/a/LWT", b"Offline")),
        ('preset = "tasmota"', 'reading = "Link"\nequals = "Offline"', ("tele/a/STATE", b'{"Link": "Offline"}')),
    ],
)
def test_rule_on_a_word_gains_exactly_the_number_that_the_decoder_stores(
    tmp_path: Path, mapping: str, condition: str, message: tuple[str, bytes]
) -> None:
    file = write_settings(tmp_path, mapping, condition)
    rules = AlarmConfig(file)
    rule = rules.alarms["r"]
    items = MessageDecoder(parse_mappings(file, file.read_text())[0], 1000).decode(*message, 1)
    number = next((item.readings.get(rule.reading) for item in items if rule.watches(item.device, {})), None)

    file.write_text(file.read_text().partition("[[mappings]]")[0])
    as_written = AlarmConfig(file).alarms["r"].equals
    assert set(rule.equals) == {*as_written, number} - {None}
    assert check_mapped_words(rules) == {}


@pytest.mark.parametrize(
    ("mapping", "doubt"),
    [
        (SHARED, "that number also stands for 'idle'"),
        (BOILERS + SECOND + "values = { stopped = 3 }", "mapping n may store it differently"),
        (BOILERS + SECOND + "values = { stopped = 0 }\noffset = { pump = 1 }", "mapping n may store it differently"),
        (BOILERS + SECOND + "values = { stopped = 0, idle = 0 }", "that number also stands for 'idle'"),
        (BOILERS + SECOND, "mapping n may store it differently"),
        (BOILERS + SECOND + "values = { stopped = 0 }", None),
        (BOILERS + SECOND + 'values = { idle = 0 }\nfields = ["fan"]', None),
        (BOILERS + SECOND + 'values = { idle = 0 }\ntexts = ["pump"]', None),
    ],
)
def test_ambiguous_number_gives_a_warning_instead_of_a_match(tmp_path: Path, mapping, doubt) -> None:
    rules = AlarmConfig(write_settings(tmp_path, mapping, STOPPED))
    assert rules.alarms["r"].is_triggered_by(0.0) == (doubt is None)
    warnings = check_mapped_words(rules)
    assert f"stores as 0 ({doubt}; " in warnings["r"] if doubt else warnings == {}


def test_shared_number_matches_if_the_rule_has_all_of_its_words(tmp_path: Path) -> None:
    rules = AlarmConfig(write_settings(tmp_path, SHARED, 'reading = "pump"\nequals = ["stopped", "idle"]'))
    assert rules.alarms["r"].equals == ("stopped", "idle", 0)


def test_not_equals_accepts_the_number_or_warns_that_it_fires_for_it(tmp_path: Path) -> None:
    condition = STOPPED.replace("equals", "not_equals")
    rule = AlarmConfig(write_settings(tmp_path, BOILERS, condition)).alarms["r"]
    assert [rule.is_triggered_by(number) for number in (0.0, 2.0)] == [False, True]

    warning = WARNING.replace("misses", "also fires for").replace("equals", "not_equals")
    assert check_mapped_words(AlarmConfig(write_settings(tmp_path, SHARED, condition))) == {"r": warning}


@pytest.mark.parametrize(("column_type", "equals"), [("float64", ("stopped", 0)), ("string", ("stopped",))])
def test_column_has_the_number_unless_it_has_texts(tmp_path: Path, column_type, equals) -> None:
    mapping = BOILERS + f'stream = "boilers"\ncolumns = {{ pump = "{column_type}" }}'
    file = write_settings(tmp_path, mapping, STOPPED + 'stream = "boilers"')
    assert AlarmConfig(file).alarms["r"].equals == equals


def test_number_follows_an_edit_of_the_mapping_but_outlasts_an_invalid_one(tmp_path: Path) -> None:
    rules_file = RulesFile(write_settings(tmp_path, BOILERS, STOPPED), SystemClock())
    for mapping, number in ((BOILERS + 'preset = "none"', 0), (BOILERS.replace("= 0", "= 10"), 10)):
        write_settings(tmp_path, mapping, STOPPED)
        assert rules_file.reload()
        assert rules_file.rules.alarms["r"].equals == ("stopped", number)


def test_both_checks_warn_without_a_lake_and_beside_an_invalid_mapping(tmp_path: Path, capsys, monkeypatch) -> None:
    file = write_settings(tmp_path, SHARED + '[[mappings]]\nname = "broken"\npreset = "none"', STOPPED)
    findings = check_alarms(file, tmp_path, None, ())
    assert (findings.errors, findings.warnings) == ([], [f"{file}:1: {WARNING}"])

    monkeypatch.chdir(tmp_path)
    assert main(["alarms", "check"]) == 0
    assert capsys.readouterr().err.splitlines()[-1] == f"warning: {WARNING}"


def test_status_warns_although_the_reading_has_other_texts_until_the_mapping_is_edited(tmp_path: Path) -> None:
    rules = AlarmConfig(write_settings(tmp_path, SHARED, STOPPED))
    with open_commits(tmp_path / "lake", create=True) as lake:
        lake.write({"readings_text": rows_of("pump", {"boiler-7": "starting"}, READINGS_TEXT)})
        watch = RuleWatch(lake, lambda: rules, tmp_path)
        watch.check()
        assert [notice["text"] for notice in watch.add_fields({"notices": []})["notices"]] == [WARNING]

        rules = AlarmConfig(write_settings(tmp_path, BOILERS, STOPPED))
        watch.check()
        assert watch.add_fields({"notices": []})["notices"] == []


@pytest.mark.parametrize(
    ("reading", "state", "is_missed"), [("card", "7", True), ("card", '"7"', False), ("fan", "7", False)]
)
def test_number_is_missed_in_a_field_that_is_stored_as_text(tmp_path: Path, reading, state, is_missed) -> None:
    file = write_settings(tmp_path, BOILERS + 'texts = ["card"]', f'reading = "{reading}"\nequals = {state}')
    warning = "alarm 'r' misses 7, which mapping m stores as text (write it in quotes, as it is sent)"
    assert check_mapped_words(AlarmConfig(file)) == ({"r": warning} if is_missed else {})
