"""Flip, truncate and delete each kind of file in a lake. That is harmless, or reported with a way out that works."""

import re
import shutil
from dataclasses import dataclass
from enum import Enum, auto

import pytest
from deltalake import DeltaTable

from edgewater.cli.main import main
from edgewater.errors import EdgewaterError, StopError
from lake.commits import open_commits
from lake.stores import paths
from tests.support.data import damaged_lake
from tests.support.data.damaged_lake import delete, flip, select, truncate
from tests.support.data.data_files import DATA_FILES


class Outcome(Enum):
    HARMLESS = auto()
    REBUILT = auto()
    """`lake repair` needs neither a backup nor a confirmation, and nothing is lost."""
    LOST = auto()
    """`lake repair` needs --backup or --yes."""
    ROLLED_BACK = auto()
    """A backup does not have the file, so `lake repair` needs --yes."""


HARMLESS, REBUILT, LOST, ROLLED_BACK = Outcome


@dataclass(frozen=True)
class Kind:
    """The files that match `pattern`, of which number `index` is damaged, and the outcomes of the three damages."""

    pattern: str
    outcomes: tuple[Outcome, Outcome, Outcome]
    index: int = 0
    changes: tuple[str, ...] = ()
    """The parts of `read_content()` that differ after --yes."""
    containing: bytes = b""


ALWAYS_HARMLESS = (HARMLESS,) * 3
ALWAYS_REBUILT = (REBUILT,) * 3
ALWAYS_LOST = (LOST,) * 3
DISPENSABLE = (REBUILT, REBUILT, HARMLESS)
KINDS = {
    "identity": Kind("lake.json", ALWAYS_REBUILT),
    "record before a checkpoint": Kind("transactions/*.json", DISPENSABLE),
    "record after a checkpoint": Kind(
        "transactions/*.json", (REBUILT, ROLLED_BACK, ROLLED_BACK), -1, ("notes",), b'"decision"'
    ),
    "last record": Kind("transactions/*.json", (REBUILT, ROLLED_BACK, HARMLESS), -1),
    "older checkpoint": Kind("transactions/checkpoints/*.json", DISPENSABLE),
    "newest checkpoint": Kind("transactions/checkpoints/*.json", DISPENSABLE, -1),
    "temporary file": Kind("transactions/staging/*", ALWAYS_HARMLESS),
    "job state": Kind("states/*.state", ALWAYS_LOST, changes=("state",)),
    "uncommitted rows": Kind("held/*.rows", ALWAYS_HARMLESS),  # The message log still has them.
    "readings": Kind(f"tables/readings/{DATA_FILES}", ALWAYS_LOST, changes=("readings",)),
    "minutes": Kind(f"tables/readings_1m/{DATA_FILES}", ALWAYS_LOST),
    "hours": Kind(f"tables/edgewater_readings_1h/{DATA_FILES}", ALWAYS_LOST),
    "user's table": Kind(f"tables/notes/{DATA_FILES}", ALWAYS_LOST, changes=("notes",)),
    "stored query": Kind(f"tables/sums/{DATA_FILES}", ALWAYS_LOST),
    "step's results": Kind(f"tables/counts/{DATA_FILES}", ALWAYS_LOST),
    "step's state": Kind(f"tables/job_memory/{DATA_FILES}", ALWAYS_LOST),
    "job catalog": Kind(f"tables/job_catalog/{DATA_FILES}", ALWAYS_LOST),
    "guard": Kind(f"tables/*/{paths.GUARD}", ALWAYS_HARMLESS),
    "summary": Kind("summaries/readings/*.parquet", DISPENSABLE),
    "Delta commit before a checkpoint": Kind("tables/readings/_delta_log/*.json", ALWAYS_HARMLESS),
    "last Delta commit": Kind("tables/readings/_delta_log/*.json", ALWAYS_REBUILT, -1),
    "first Delta commit": Kind("tables/sums/_delta_log/*.json", ALWAYS_REBUILT),
    "Delta checkpoint": Kind("tables/readings/_delta_log/*.checkpoint.parquet", ALWAYS_REBUILT),
    "Delta hint": Kind("tables/readings/_delta_log/_last_checkpoint", ALWAYS_HARMLESS),
    "report of damage": Kind("damaged/reports/*", ALWAYS_HARMLESS),
    "file that was set aside": Kind("damaged/files/*", ALWAYS_HARMLESS),
}


CASES_IN_CI = {
    "identity": [truncate],
    "record after a checkpoint": [flip, truncate],
    "newest checkpoint": [truncate],
    "job state": [truncate],
    "uncommitted rows": [truncate],
    "readings": [flip, delete],
    "minutes": [truncate],
    "stored query": [truncate],
    "step's results": [truncate],
    "summary": [truncate],
    "last Delta commit": [truncate],
    "Delta checkpoint": [delete],
}
"""Each outcome and each way of repairing has a case."""


def list_cases():
    for name, kind in KINDS.items():
        for damage, outcome in zip((flip, truncate, delete), kind.outcomes, strict=True):
            marks = [] if damage in CASES_IN_CI.get(name, []) else [pytest.mark.extended]
            yield pytest.param(kind, damage, outcome, id=f"{name}-{damage.__name__}", marks=marks)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    folder = tmp_path_factory.mktemp("original") / "lake"
    damaged_lake.build_lake(folder)
    damaged_lake.back_up(open_commits(folder), folder.with_name("backup"))
    for name in (paths.STAGING, paths.DAMAGE_REPORTS, paths.SET_ASIDE):
        (folder / name).mkdir(parents=True, exist_ok=True)
        (folder / name / "tables+notes+gone.parquet").write_text("is missing")
    return folder


@pytest.fixture(scope="module")
def before(original):
    return read_content(original)


@pytest.fixture
def run(capsys):
    def run_command(folder, *arguments):
        try:
            status = main(["lake", *map(str, arguments), "--dir", str(folder)])
        except EdgewaterError as error:
            return 1, str(error)
        return status, "".join(capsys.readouterr())

    return run_command


def read_content(folder):
    with open_commits(folder) as lake:
        position = lake.read_position("large", 0)
        return {
            "id": lake.lake_id,
            "readings": select(lake, "SELECT device, ts, name, value, seq FROM readings"),
            "notes": select(lake, "FROM notes"),
            "state": position.state,
            "offset": (position.offset, position.topic_id, position.last_record_crc),
        }


def assert_lake_works(folder, run):
    """Write, run the job and maintain the lake. Then compare all derived tables, and the Delta log, with the rows."""
    with open_commits(folder) as lake:
        damaged_lake.append_readings(lake, "c", seq=9)
        for _ in range(3):
            try:
                damaged_lake.run_job(lake)
                break
            except StopError as error:
                table = re.search(r"`edgewater lake drop (\w+)`", str(error))[1]
                assert run(folder, "drop", table, "--yes")[0] == 0
        damaged_lake.maintain(lake)
        damaged_lake.assert_derived_tables_match_readings(lake)
        assert sorted(DeltaTable(folder / "tables/readings").file_uris()) == sorted(lake.snapshot().files("readings"))
        assert {*lake.snapshot().scan("notes")["n"].to_pylist()} <= {1, 2, 3}  # This reads the uncommitted rows.

    status, output = run(folder, "doctor", "--deep")
    assert status == 0, output


def test_every_file_and_every_documented_path_has_a_kind(original):
    def generalize(path):
        return re.sub(r"tables/\w+/_delta_log", "delta", str(path))

    patterns = [generalize(kind.pattern) for kind in KINDS.values()]
    files = [type(path)(generalize(path.relative_to(original))) for path in original.rglob("*") if path.is_file()]
    assert [file for file in files if not any(map(file.match, patterns))] == []

    constants = {value for name, value in vars(paths).items() if name[0].isupper() and isinstance(value, str)}
    folders = constants - {paths.SUMMARY_PREFIX, paths.PARTIALS_SUFFIX}
    assert [folder for folder in folders if not any(folder in kind.pattern for kind in KINDS.values())] == []


@pytest.mark.parametrize(("kind", "damage", "outcome"), [*list_cases()])
def test_damage_is_harmless_or_has_a_way_out(original, before, tmp_path, run, kind, damage, outcome):
    folder = shutil.copytree(original, tmp_path / "lake")
    path = sorted(file for file in folder.glob(kind.pattern) if kind.containing in file.read_bytes())[kind.index]
    damage(path)

    status, output = run(folder, "doctor", "--deep")
    if status == 0 and outcome is REBUILT and damage is flip and paths.DELTA_LOG in kind.pattern:
        outcome = HARMLESS  # A Delta log has no checksum, and some of its bytes mean nothing.
    assert status == (outcome is not HARMLESS), output
    if outcome is not HARMLESS:
        assert "`edgewater lake repair`" in output
        status, output = run(folder, "repair")
        assert status == (outcome is not REBUILT), output

    if outcome is LOST:
        restored = shutil.copytree(folder, tmp_path / "restored")
        assert run(restored, "repair", "--backup", original.with_name("backup"))[0] == 0
        assert (restored / path.relative_to(folder)).read_bytes() == (original / path.relative_to(folder)).read_bytes()
        assert read_content(restored) == before

    changes = ()
    if outcome in (LOST, ROLLED_BACK):
        assert path.name in output
        status, output = run(folder, "repair", "--yes")
        assert status == 0, output
        assert select(open_commits(folder), "SELECT file FROM edgewater_losses") == [(str(path.relative_to(folder)),)]
        assert any((folder / paths.SET_ASIDE).glob(f"*{path.name}")) == (damage is not delete)
        changes = kind.changes

    after = read_content(folder)
    assert tuple(part for part in before if before[part] != after[part]) == changes
    assert_lake_works(folder, run)
