"""What each rule watches, and the warning for a rule that watches nothing."""

from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import msgspec
import pyarrow as pa
import pytest

from edgewater.cli.main import main
from edgewater.errors import RetryError
from edgewater.system.clock import ManualClock
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.rule_checks.coverage import CoverageMeter, Gap, measure_coverage
from edgewater_server.alarms.rule_checks.rule_watch import RuleWatch
from edgewater_server.alarms.tracking.table import list_open_alarms_by_device
from lake.commits import Commits, open_commits
from lake.devices.registry import update_registry
from lake.names import senders
from lake.tables.schema import READINGS, READINGS_TEXT
from tests.component.edgewater_server.alarms.test_service import AlarmSetup
from tests.support.cases import as_extended
from tests.support.data.damaged_lake import maintain

WARM = 'reading = "temperature"\nabove = 8\n'
OWN_LIMIT = 'reading = "temperature"\nabove = "high"\n'
REGISTRY = {
    "fridge-1": {"site": "North", "temperature.high": "8", "label.kind": "fridge"},
    "fridge-2": {"site": "South", "temperature.low": "2", "expected": "no", "door_open.high": "1"},
    "gw": {"site": "East"},
    "old": {"expected": "retired"},
    "motor": {"vibration.rms.high": "3"},
}


def rows_of(name: str, values: dict[str, object], schema: pa.Schema = READINGS, seq: int = 1) -> pa.Table:
    now = datetime.now(UTC)
    common = {"ts": now, "received_at": now, "epoch": 1, "seq": seq, "row": 0, "name": name}
    return pa.Table.from_pylist([common | {"device": key, "value": value} for key, value in values.items()], schema)


def write_rules(folder: Path, *conditions: str) -> AlarmConfig:
    file = folder / "edgewater.toml"
    file.write_text("".join(f'[[alarms]]\nname = "r{n}"\nto = []\n{text}\n' for n, text in enumerate(conditions)))
    return AlarmConfig(file)


def fill_lake(lake: Commits) -> None:
    numbers = {"fridge-1": 12.0, "fridge-2": 12.0, "gw~meter-1": 12.0, "old": 12.0, "empty": None}
    vibration = rows_of("", {"motor": 5.0, "fan": None}).drop_columns("name").rename_columns({"value": "rms"})
    lake.write(
        {
            "readings": pa.concat_tables([rows_of("temperature", numbers), rows_of("door", {"fridge-2": 1.0}, seq=2)]),
            "readings_text": rows_of("temperature", {"broken": "ERR", "fridge-1": "ERR"}, READINGS_TEXT),
            "vibration": vibration.append_column("rms__text", [[None, "ERR"]]).append_column("note", [["a", "b"]]),
        }
    )
    update_registry(lake, REGISTRY, datetime.now(UTC))


@pytest.fixture(scope="module")
def plant(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Commits]:
    with open_commits(tmp_path_factory.mktemp("plant") / "lake", create=True) as lake:
        fill_lake(lake)
        yield lake


@pytest.mark.parametrize(
    ("condition", "text"),
    [
        (WARM, "on 3 of 8 devices; 1 sends it only as text; 1 sends it without a value; 3 have not sent it"),
        (WARM + 'device = "fridge-*"', "on 2 devices"),
        (WARM + 'site = "East"', "on 1 of 2 devices; 1 has not sent it"),
        (OWN_LIMIT + 'device = "fridge-*"', "on 1 of 2 devices; 1 has no limit"),
        (OWN_LIMIT + 'below = 2\ndevice = "fridge-*"', "on 2 devices; 1 has no high limit"),
        ('reading = "door"\nrises = 1\nwithin = "1m"\ndevice = "fridge-*"', "on 1 of 2 devices; 1 has not sent it"),
        (
            'stream = "vibration"\nreading = "rms"\nabove = "high"\ndevice = ["motor", "fan"]',
            "on 1 of 2 devices; 1 sends it only as text",
        ),
        ('silent = "1m"', "on 7 of 8 devices; 1 has expected=no"),
        ('silent = "1m"\ndevice = "ordered-yesterday"', "on 1 device"),
        ('silent = "1m"\nreading = "temperature"', "on 4 of 8 devices; 1 has expected=no; 3 have not sent it"),
        ('silent = "1m"\nstream = "vibration"\nreading = "note"\ndevice = ["fan", "motor"]', "on 2 devices"),
        ("problems = true", "on the server and 8 devices"),
        ('sql = "SELECT device FROM vibration"', "on any device"),
        ('table = "vibration"\nends_after = "1d"\nsite = "North"', "on 1 device"),
    ],
)
def test_text_counts_the_watched_devices_and_the_gaps(plant: Commits, tmp_path: Path, condition: str, text: str):
    coverage = measure_coverage(plant.snapshot(), write_rules(tmp_path, condition))["r0"]
    assert coverage.text == text
    assert bool(coverage.warning) == ("only as text" in text)


def test_device_whose_text_escapes_a_threshold_is_named_although_others_send_numbers(plant: Commits, tmp_path: Path):
    coverage = measure_coverage(plant.snapshot(), write_rules(tmp_path, WARM))["r0"]
    assert "it needs 'temperature' as a number, and 1 sends it only as text (broken)" in coverage.warning


def test_equals_also_matches_the_number_that_a_mapping_reads_in_its_text(tmp_path: Path):
    rules = write_rules(tmp_path, 'reading = "level"\nequals = ["45,5 %", "2 kW", "inf"]')
    assert rules.alarms["r0"].equals == (45.5, "45,5 %", "2 kW", "inf")


@pytest.mark.parametrize(
    ("condition", "ending"),
    [
        (WARM + 'device = "meter-*"', "no device matches device = 'meter-*'; did you mean '*~meter-*'?"),
        (WARM + 'device = "meter-1"', "did you mean 'gw~meter-1'?"),
        (WARM + 'device = "frigde-*"', "did you mean 'fridge-*'?"),
        (WARM + 'device = "fridge_*"', "did you mean 'fridge-*'?"),
        (WARM + 'device = "FRIDGE-?"', "did you mean 'fridge-1'?"),
        (WARM + 'site = "north"', "no device matches site = 'north'; did you mean 'North'?"),
        (WARM + 'site = "Vienna"', "there are East, North, South"),
        (WARM + 'label.knid = "fridge"', "did you mean label.kind?"),
        (WARM + 'label.hall = "a"', "edgewater devices set NAME label.hall=..."),
        (WARM + 'device = "fridge-2"\nsite = "North"', "no device matches all of fridge-2 site=North"),
        (WARM + 'device = "old"', "it selects only 1 retired device"),
        (WARM + 'device = "broken"', "1 sends it only as text (broken)"),
        (WARM + 'device = "gw"', "1 has not sent it (gw); it comes from fridge-1, fridge-2, gw~meter-1, old"),
        (OWN_LIMIT + 'site = "South"', "edgewater devices set fridge-2 temperature.high=NUMBER"),
        (
            'reading = "door"\nabove = "high"',
            "the registry has door_open.high; set one: edgewater devices set fridge-2 door.high=NUMBER",
        ),
        ('reading = "dor"\nabove = 1', "which no device has sent yet; did you mean 'door'?"),
        ('stream = "vibraton"\nreading = "rms"\nabove = 1', "did you mean vibration?"),
        ('stream = "vibration"\nreading = "rsm"\nabove = 1', "did you mean rms?"),
        ('stream = "vibration"\nreading = "note"\nabove = 1', "send a number in a column of its own"),
        ('silent = "1m"\nreading = "dor"', "did you mean 'door'?"),
        ('problems = true\nsite = "north"', "only the server: no device matches site = 'north'; did you mean 'North'?"),
        ('silent = "1m"\nsite = "South"', "1 has expected=no (fridge-2)"),
        ('sql = "SELECT device FROM vibration"\nsite = "north"', "did you mean 'North'?"),
    ],
)
def test_rule_that_watches_nothing_gets_a_warning_with_a_hint(plant: Commits, tmp_path: Path, condition, ending):
    coverage = measure_coverage(plant.snapshot(), write_rules(tmp_path, condition))["r0"]
    assert coverage.watched == set()
    assert coverage.warning.startswith("alarm 'r0' ")
    assert coverage.warning.endswith(ending)


@pytest.mark.parametrize("condition", [OWN_LIMIT, *as_extended(WARM, WARM + 'site = "East"')])
def test_watched_devices_are_those_for_which_the_service_fires(tmp_path: Path, condition: str) -> None:
    stack = AlarmSetup(tmp_path, f'[[alarms]]\nname = "warm"\nto = "me"\n{condition}\n')
    fill_lake(stack.lake)
    stack.process.run_once()

    snapshot = stack.lake.snapshot()
    fired = set(list_open_alarms_by_device(snapshot))
    assert fired
    assert measure_coverage(snapshot, stack.process.rules)["warm"].watched == fired


def test_silent_rule_on_a_reading_that_is_always_text_gets_no_warning(tmp_path: Path) -> None:
    with open_commits(tmp_path / "lake", create=True) as lake:
        lake.write({"readings_text": rows_of("state", {"pump": "on"}, READINGS_TEXT)})
        coverage = measure_coverage(lake.snapshot(), write_rules(tmp_path, 'silent = "1m"\nreading = "state"'))["r0"]
    assert (coverage.watched, coverage.warning) == ({"pump"}, "")


def test_rule_with_a_call_reports_the_children_that_it_skips(plant: Commits, tmp_path: Path) -> None:
    rules = write_rules(tmp_path, WARM + 'site = "East"')
    rule = rules.alarms["r0"]
    rules.alarms["r0"] = replace(rule, watches=msgspec.structs.replace(rule.watches, own_values_only=True))
    coverage = measure_coverage(plant.snapshot(), rules)["r0"]
    assert coverage.gaps == {Gap.INHERITS: {"gw~meter-1"}, Gap.NOT_SENT: {"gw"}}
    assert "needs inherit = true (gw~meter-1)" in coverage.warning


def test_presence_shows_the_devices_whose_silence_is_not_noticed(plant: Commits, tmp_path: Path) -> None:
    steady = {"seen_at": 0.0, "ended": False, "silent": False, "regular": True, "usual_s": 10.0}
    presence = [
        steady | {"device": "x-without-rows"},
        steady | {"device": "x-stopped", "ended": True},
        steady | {"device": "x-stopped~child"},
        steady | {"device": "x-button", "regular": False},
    ]
    rules = write_rules(tmp_path, 'silent = "usual"\ndevice = "x-*"', 'silent = "1m"\ndevice = "x-*"')
    usual, fixed = measure_coverage(plant.snapshot(), rules, presence).values()
    assert usual.gaps == {Gap.SHUT_DOWN: {"x-stopped", "x-stopped~child"}, Gap.IRREGULAR: {"x-button"}}
    assert fixed.watched == {"x-without-rows", "x-button"}

    rules = write_rules(tmp_path, WARM)
    assert measure_coverage(plant.snapshot(), rules, presence) == measure_coverage(plant.snapshot(), rules)


def test_repeated_measurement_follows_devices_that_come_and_go(plant: Commits, tmp_path: Path) -> None:
    steady = {"seen_at": 0.0, "ended": False, "silent": False, "regular": True, "usual_s": 10.0}
    rules = write_rules(tmp_path, 'silent = "1m"\ndevice = "x-*"')
    meter = CoverageMeter()
    rounds = [{"x-1"}, {"x-1", "x-2"}, {"x-2", "x-3"}, {"x-3"}, set()]
    results = [meter.measure(plant.snapshot(), rules, [steady | {"device": x} for x in names], []) for names in rounds]
    assert [result["r0"].watched for result in results] == rounds


def test_check_prints_the_coverage_with_a_lake_and_passes_without(plant: Commits, tmp_path: Path, capsys, monkeypatch):
    write_rules(tmp_path, OWN_LIMIT + 'device = "fridge-*"', WARM + 'site = "north"')
    monkeypatch.chdir(tmp_path)
    assert main(["alarms", "check", "--dir", plant.location]) == 0
    printed = capsys.readouterr()
    assert printed.out.splitlines()[1:] == [
        "  r0: temperature above high, on 1 of 2 devices; 1 has no limit; notifies nobody",
        "  r1: temperature above 8, on no device; notifies nobody",
    ]
    assert printed.err.startswith("warning: alarm 'r1' watches nothing: no device matches site")

    assert main(["alarms", "test", "--dir", plant.location]) == 0
    assert capsys.readouterr().err == printed.err

    assert main(["alarms", "check"]) == 0
    assert "  r1: temperature above 8, notifies nobody\n" in capsys.readouterr().out
    assert main(["alarms", "check", "--dir", "mistyped"]) == 1

    open_commits(tmp_path / "edgewater-data" / "lake", create=True).close()
    (tmp_path / "edgewater-data" / "lake" / "lake.json").write_text("damaged")
    assert main(["alarms", "check"]) == 0
    assert "warning: it is unknown what the rules watch" in capsys.readouterr().err


class WatchedLake:
    """An empty lake, and a watch on rules that a test can replace."""

    def __init__(self, folder: Path, *conditions: str) -> None:
        self.lake = open_commits(folder / "lake", create=True)
        self.rules = write_rules(folder, *conditions)
        self.clock = ManualClock()
        self.watch = RuleWatch(self.lake, lambda: self.rules, folder, self.clock)

    def check(self, after_s: float = 61) -> list[str]:
        """Return the names of the rules that have a notice."""
        self.clock.advance(after_s)
        self.watch.check()
        self.fields = self.watch.add_fields({"notices": []})
        return [notice["name"] for notice in self.fields["notices"]]


def test_warning_clears_after_a_new_device_a_limit_or_an_edit(tmp_path: Path) -> None:
    setup = WatchedLake(tmp_path, WARM + 'device = "fridge-*"', OWN_LIMIT, WARM + 'site = "north"')
    assert setup.check() == []

    setup.lake.write({"readings": rows_of("temperature", {"boiler": 1.0})})
    assert setup.check() == ["r0", "r1", "r2"]
    setup.lake.write({"readings": rows_of("temperature", {"fridge-1": 1.0})})
    assert setup.check() == ["r1", "r2"]
    update_registry(setup.lake, {"boiler": {"temperature.high": "90", "site": "North"}}, datetime.now(UTC))
    assert setup.check(after_s=0) == ["r2"]
    assert [row[::3] for row in setup.fields["rules"]] == [
        ["r2", "on no device"],
        ["r0", "on 1 device"],
        ["r1", "on 1 of 2 devices; 1 has no limit"],
    ]

    setup.rules = write_rules(tmp_path, WARM + 'site = "North"')
    assert setup.check(after_s=0) == []
    update_registry(setup.lake, {"boiler": {"expected": "retired"}}, datetime.now(UTC))
    assert setup.check(after_s=0) == ["r0"]


def test_unknown_reading_is_reported_once_and_many_warnings_are_counted(tmp_path: Path) -> None:
    setup = WatchedLake(tmp_path, *[WARM] * 90, 'reading = "power"\nabove = 1', *[OWN_LIMIT] * 23)
    setup.lake.write({"readings": rows_of("temperature", {"boiler": 1.0})})
    assert setup.check() == [*(f"r{number}" for number in range(91, 111)), ""]
    assert setup.fields["notices"][-1]["text"].startswith("3 more alarm rules have a warning")
    assert [warning["name"] for warning in setup.fields["warnings"]] == ["power"]
    assert [bool(row[4]) for row in setup.fields["rules"]] == [True] * 24 + [False] * 76


def test_failed_measurement_is_a_warning_until_one_succeeds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_):
        raise RetryError("the store is away")

    setup = WatchedLake(tmp_path, WARM)
    with monkeypatch.context() as patch:
        patch.setattr(CoverageMeter, "measure", fail)
        assert setup.check() == [""]
    assert setup.fields["notices"][0]["text"].endswith("the store is away")
    assert setup.check() == []


def test_each_file_is_read_once_and_only_the_newest_rows_are(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(senders, "ROWS_MAX", 1)
    lake = open_commits(tmp_path / "lake", create=True)
    lake.write({"readings": rows_of("temperature", {"older": 1.0})})
    lake.write({"readings": rows_of("temperature", {"newer": 1.0})})
    index = senders.SenderIndex("readings", ["temperature"])
    index.update(lake.snapshot())
    assert (index.senders["temperature"], index.is_partial) == ({"newer"}, True)

    for file in lake.snapshot().files("readings"):
        Path(file).write_bytes(b"")
    lake.write({"readings": rows_of("temperature", {"newest": 1.0})})
    index.update(lake.snapshot())
    assert index.senders["temperature"] == {"newer", "newest"}


def test_summary_is_read_in_place_of_a_large_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lake.maintenance.summary_writer.ROWS_MIN", 1)
    monkeypatch.setattr(senders, "SUMMARY_ROWS_MIN", 1)
    lake = open_commits(tmp_path / "lake", create=True)
    batches = [rows_of("temperature", {"a": 1.0 if seq == 1 else None, "b": None}, seq=seq) for seq in range(1, 20)]
    lake.write({"readings": pa.concat_tables(batches)})
    maintain(lake)

    snapshot = lake.snapshot()
    for file in snapshot.files("readings"):
        Path(file).write_bytes(b"")
    index = senders.SenderIndex("readings", ["temperature"])
    index.update(snapshot)
    assert (index.senders["temperature"], index.null_senders["temperature"]) == ({"a"}, {"b"})
