"""Nothing is deleted from a lake that was guessed."""

import logging
import shlex
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import Mock

import pyarrow as pa
import pytest

import edgewater
from edgewater.cli.command_list import COMMANDS
from edgewater.cli.deleting_commands import DELETING_COMMANDS, deletes_data
from edgewater.cli.dispatch import command_parser
from edgewater.cli.main import main
from edgewater.cli.parser import Parser
from edgewater.settings.project import DATA_DIRECTORY, LAKE_VARIABLE, SETTINGS_FILE
from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile
from stream_jobs.cli import worker
from tests.support.cases import as_extended
from tests.support.data import level_files
from tests.support.fakes.import_harness import ImportHarness

COPY = "edgewater-data/lake"
PLANT = "plant"
REFUSAL = f"the settings name the lake {PLANT}, but there is another at {COPY}"
JOB = """
import edgewater

job = edgewater.Job("hot")

@job.step(stream="readings", table="hot", stored=True)
def keep(row):
    return {"value": row["value"]}
"""
DELETING = [
    "alarms resend erp",
    "dashboards import dashboard.json --overwrite",
    "dead-letters discard --all --yes",
    "dead-letters replay --all",
    "devices correct-readings pump --name flow --rename rate --yes",
    "devices delete-readings pump --name flow --yes",
    "devices erase pump --yes",
    "devices --config edgewater.toml erase pump --yes",
    "devices import devices.csv --new",
    "jobs delete hot --data --yes",
    "jobs rerun hot.py",
    "lake doctor --repair",
    "lake drop prices --yes",
    "lake keep-files 1h",
    "lake load prices prices.csv --replace",
    "lake maintain --once --retention readings=1d",
    "lake minutes view",
    "lake repair --yes",
    "repair --yes",
]
KEEPING = {
    "": "init up check query status devices controls console logs doctor backup restore migrate demo enroll deploy "
    "login gateway trace settings completion",
    "agent": "run replay spool enroll renew install upgrade uninstall doctor bundle",
    "alarms": "check test try run list ack mute close",
    "bridge": "run",
    "ca": "init serve issue list revoke rotate",
    "cluster": "status topics",
    "config": "set unset list",
    "controller": "run",
    "controls": "set",
    "dashboards": "export",
    "dead-letters": "list show",
    "deployments": "list status history rollback pause resume remove",
    "devices": "list set show export replace remove support",
    "functions": "new check",
    "imports": "list",
    "jobs": "new check run list rename release",
    "kafka": "up down status run fetch",
    "lake": "query tables schema status log show",
    "log": "run",
    "mapping": "run check learn presets",
    "mqtt": "run config acl passwords",
    "secrets": "set unset list",
    "shards": "status add-partitions move balance finish",
    "worker": "run",
}
"""By group, the services and the commands that delete no data from a lake."""


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(LAKE_VARIABLE, PLANT)
    write_settings("")


@pytest.fixture
def two_lakes() -> None:
    (DATA_DIRECTORY / "run").mkdir(parents=True)
    for place in (COPY, PLANT):
        with edgewater.open(place, create=True) as lake:
            lake.commit({"prices": pa.table({"price": [0.3]})})

    Path("hot.py").write_text(JOB)
    Path("prices.csv").write_text("price\n0.4\n")
    Path("devices.csv").write_text("device,site\npump,north\n")
    Path("dashboard.json").write_text('{"title": "Plant", "panels": []}')


def write_settings(worker_section: str) -> None:
    SETTINGS_FILE.write_text(f"[project]\n[worker]\n{worker_section}\n")
    SETTINGS_FILE.chmod(0o644)


def read_lakes() -> dict[Path, bytes]:
    return {path: path.read_bytes() for place in (COPY, PLANT) for path in Path(place).rglob("*") if path.is_file()}


def list_lakes_with_prices() -> list[str]:
    places = []
    for place in (COPY, PLANT):
        with edgewater.open(place) as lake:
            if "prices" in lake.snapshot().tables:
                places.append(place)
    return places


def list_commands(parser: Parser) -> Iterator[str]:
    if parser.get_default("run") or not parser.subcommands:
        yield parser.prog.removeprefix("edgewater ")
    for subparser in parser.subcommands.values():
        yield from list_commands(subparser)


def test_every_command_is_classified() -> None:
    commands = [command for name in COMMANDS for command in list_commands(command_parser(name))]
    keeping = [f"{group} {name}".strip() for group, names in KEEPING.items() for name in names.split()]

    assert sorted(commands) == sorted([*keeping, *DELETING_COMMANDS]), "add it to DELETING_COMMANDS or to KEEPING"


@pytest.mark.usefixtures("two_lakes")
@pytest.mark.parametrize("command", DELETING)
def test_deleting_command_refuses_two_lakes_and_changes_neither(
    command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    before = read_lakes()

    assert main(shlex.split(command)) == 1
    assert REFUSAL in capsys.readouterr().err
    assert read_lakes() == before


@pytest.mark.usefixtures("two_lakes")
def test_refused_undo_can_be_repeated_with_dir(capsys: pytest.CaptureFixture[str]) -> None:
    harness = ImportHarness(DATA_DIRECTORY.resolve())
    level_files.run(harness, level_files.write(harness, "a.csv", {1: 1}))
    harness.run_worker()

    assert main(["imports", "undo", "1", "--yes"]) == 1
    assert REFUSAL in capsys.readouterr().err
    assert level_files.levels(harness) == [(1, 1)]

    assert main(["imports", "undo", "1", "--yes", "--dir", "edgewater-data"]) == 0
    assert level_files.levels(harness) == []


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("dashboards import", False),
        ("dead-letters replay --all --dry-run", False),
        ("import a.csv", False),
        ("import a.csv --replace", True),
        ("import a.csv --replace --preview", False),
        ("jobs rerun hot.py --diff", False),
        ("lake doctor", False),
        ("lake doctor --repair", True),
        ("lake keep-files", False),
        ("lake load prices prices.csv", False),
        ("lake maintain --once", False),
        ("lake minutes table", False),
    ],
)
def test_options_decide_whether_a_command_deletes(command: str, *, expected: bool) -> None:
    name, *words = shlex.split(command)
    assert deletes_data(command_parser(name).parse_args(words)) is expected


@pytest.mark.usefixtures("two_lakes")
@pytest.mark.parametrize(
    ("directory", "untouched"), [(PLANT, COPY), ("edgewater-data", PLANT), *as_extended((COPY, PLANT))]
)
def test_dir_chooses_the_lake(directory: str, untouched: str) -> None:
    assert main(["lake", "drop", "prices", "--yes", "--dir", directory]) == 0
    assert list_lakes_with_prices() == [untouched]


@pytest.mark.usefixtures("two_lakes")
def test_mistyped_dir_chooses_no_lake(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["devices", "erase", "pump", "--yes", "--dir", "edgewater-dta"]) == 1
    assert REFUSAL in capsys.readouterr().err


@pytest.mark.usefixtures("two_lakes")
def test_lake_of_the_file_is_a_candidate_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(LAKE_VARIABLE)
    write_settings(f'lake = "{PLANT}"')

    assert main(["lake", "drop", "prices", "--yes"]) == 1
    assert list_lakes_with_prices() == [COPY, PLANT]


@pytest.mark.usefixtures("two_lakes")
def test_running_stack_decides_between_two_lakes() -> None:
    StatusFile(DATA_DIRECTORY / "run", "up").write(UpStatus(lake=PLANT))

    assert main(["lake", "drop", "prices", "--yes"]) == 0
    assert list_lakes_with_prices() == [COPY]


@pytest.mark.usefixtures("two_lakes")
@pytest.mark.parametrize("variable", [COPY, "still-empty"])
def test_settings_without_a_second_lake_cause_no_refusal(variable: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(LAKE_VARIABLE, variable)

    assert main(["lake", "drop", "prices", "--yes"]) == 0
    assert list_lakes_with_prices() == [PLANT]


@pytest.mark.usefixtures("two_lakes")
def test_new_table_goes_to_the_lake_of_the_settings() -> None:
    assert main(["lake", "load", "tariffs", "prices.csv"]) == 0
    with edgewater.open(PLANT) as lake:
        assert lake.query("FROM tariffs").dicts() == [{"price": 0.4}]


@pytest.mark.parametrize(
    ("in_file", "variables", "options", "retention", "reads_file", "warns"),
    [
        ("", {"LAKE": "a"}, "--lake a", "", True, True),
        ("b", {"LAKE": "a"}, "--lake=a", "", True, True),
        ("", {"LAKE": "a"}, "--lake a --config edgewater.toml", "readings=30d", True, False),
        ("", {"LAKE": "a"}, "--lake a --retention readings=1y", "readings=1y", True, False),
        ("", {"LAKE": "a", "RETENTION": "readings=1y"}, "--lake a", "readings=1y", True, False),
        ("", {"LAKE": "a"}, "", "readings=30d", True, False),
        ("", {"LAKE": "a"}, f"--lake {COPY}", "readings=30d", True, False),
        ("a", {}, "--lake a", "readings=30d", True, False),
        ("a", {"LAKE": "a"}, "--lake a", "readings=30d", True, False),
        ("a", {"LAKE": "b"}, "--lake a", "", False, False),
        ("", {}, "--lake a", "", False, False),
    ],
)
def test_retention_of_the_project_reaches_only_its_own_lake(
    in_file: str,
    variables: dict[str, str],
    options: str,
    retention: str,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    *,
    reads_file: bool,
    warns: bool,
) -> None:
    write_settings('name = "of-file"\nretention = "readings=30d"\n' + (f'lake = "{in_file}"' if in_file else ""))
    monkeypatch.delenv(LAKE_VARIABLE)
    for name, value in variables.items():
        monkeypatch.setenv(f"EDGEWATER_WORKER__{name}", value)
    # A worker that returns ends its process, so this one is interrupted.
    run_worker = Mock(side_effect=KeyboardInterrupt)
    monkeypatch.setattr(worker, "run_worker", run_worker)
    monkeypatch.setattr(worker, "share_status", lambda *_, **__: nullcontext())
    caplog.set_level(logging.INFO)

    main(["worker", "run", *shlex.split(options)])

    settings = run_worker.call_args.args[0]
    assert (settings.retention, settings.name == "of-file") == (retention, reads_file)
    assert ("the retention in edgewater.toml is not used" in caplog.text) == warns
    start_line = f"settings file: edgewater.toml; retention in {settings.lake}: {retention or 'none'}"
    assert (start_line in caplog.messages) == reads_file
