"""`edgewater dashboards export` and `import`."""

import hashlib
import json
import shutil
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from edgewater.errors import LimitError, RejectError
from edgewater_server.console.dashboards import store, transfer
from edgewater_server.console.dashboards.document import VERSION, Dashboard, SqlPanel, ValuePanel, decode_dashboard
from edgewater_server.console.dashboards.files import decode_file_text, read_dashboard_file
from edgewater_server.console.dashboards.store import (
    DashboardCache,
    create_dashboard,
    delete_dashboard,
    replace_dashboard,
)
from lake.commits import Commits, open_commits
from tests.support.data.backups import run_command
from tests.support.processes import ROOT

NOW = datetime(2026, 1, 1, tzinfo=UTC)
PANELS = ValuePanel(reading="température"), SqlPanel(sql="SELECT 1\nFROM readings")
BOILERS = Dashboard(VERSION, "Boilers", panels=PANELS)
PUMPS = Dashboard(VERSION, "Pumps")
BOILERS_FILE, PUMPS_FILE = Path("dashboards/boilers.json"), Path("dashboards/pumps.json")

Run = Callable[..., str]


@pytest.fixture
def commits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Commits]:
    monkeypatch.chdir(tmp_path)
    Path("edgewater-data/run").mkdir(parents=True)
    with open_commits(tmp_path / "edgewater-data/lake", create=True) as opened:
        yield opened


@pytest.fixture
def run(commits: Commits, capsys: pytest.CaptureFixture[str]) -> Run:
    def run_dashboards(*words: str) -> str:
        commits.close()  # The command would wait for the lease of this idle handle to expire.
        return run_command(capsys, "dashboards", *words).out

    return run_dashboards


@pytest.fixture
def ids(commits: Commits, run: Run) -> dict[str, str]:
    """Store and export two dashboards, and return their ids by name."""
    rows = [create_dashboard(commits, dashboard, "anna", NOW) for dashboard in (BOILERS, PUMPS)]
    assert run("export") == "dashboards: 2 dashboards\n"
    return {row.name: row.id for row in rows}


def read_lengths(commits: Commits) -> dict[str, int]:
    snapshot = commits.snapshot()
    rows = DashboardCache().read(snapshot).values()
    assert snapshot.rows(store.DASHBOARDS) == len(rows)
    return {row.name: decode_dashboard(row.document).last_s for row in rows}


def edit(path: Path, old: str, new: str) -> None:
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def test_files_come_back_byte_for_byte_from_another_lake(ids: dict[str, str], run: Run) -> None:
    with open_commits(Path("other").resolve(), create=True):
        assert run("import", "--dir", "other").endswith("2 of 2 dashboards changed\n")
    run("export", "again", "--dir", "other")

    text = BOILERS_FILE.read_text()
    assert Path("again/boilers.json").read_text() == text
    assert '"SELECT 1",\n' in text
    assert "température" in text
    assert "anna" not in text
    assert decode_file_text(text.encode()) == BOILERS
    assert run("import") == "0 of 2 dashboards changed\n"


def test_a_file_is_imported_repeatedly_but_an_older_copy_is_refused(ids, commits: Commits, run: Run) -> None:
    shutil.copytree("dashboards", "clone")
    for old, new in (("86400", "600"), ("600,", "900,")):
        edit(PUMPS_FILE, old, new)
        assert run("import") == "dashboards/pumps.json: updated Pumps\n1 of 2 dashboards changed\n"

    with pytest.raises(RejectError, match=r"clone/pumps.json:5: 'Pumps' was changed .* by an import of pumps.json"):
        run("import", "clone")
    assert read_lengths(commits) == {"Boilers": 86400, "Pumps": 900}


@pytest.mark.parametrize("moment", ["before the import", "after its check"])
def test_change_in_the_console_stops_the_whole_import(ids, commits: Commits, run: Run, moment, monkeypatch) -> None:
    pending = [lambda: replace_dashboard(commits, ids["Pumps"], 1, Dashboard(VERSION, "Pumps", 120), "ben", NOW)]

    def save_then_build(*arguments):
        if pending:
            pending.pop()()
            commits.close()
        return store.build_row(*arguments)

    if moment == "before the import":
        pending.pop()()
    monkeypatch.setattr(transfer, "build_row", save_then_build)
    edit(BOILERS_FILE, "86400", "600")
    edit(PUMPS_FILE, "86400", "600")

    with pytest.raises(RejectError, match=r"pumps.json:5: 'Pumps' was changed at 2026-01-01 00:00:00Z by ben"):
        run("import")
    assert read_lengths(commits) == {"Boilers": 86400, "Pumps": 120}

    run("import", "--overwrite")
    assert read_lengths(commits) == {"Boilers": 600, "Pumps": 600}


def test_deleted_dashboard_returns_only_with_new(ids, commits: Commits, run: Run, monkeypatch) -> None:
    delete_dashboard(commits, ids["Pumps"], 1)
    assert "dashboards/pumps.json is not in the lake" in run("export")
    with pytest.raises(RejectError, match=r"pumps.json:2: 'Pumps' was deleted"):
        run("import")
    with monkeypatch.context() as patch:
        patch.setattr(store, "DASHBOARDS_MAX", 1)
        with pytest.raises(LimitError):
            run("import", "--new")

    run("import", "--new")
    assert read_lengths(commits).keys() == {"Boilers", "Pumps"}


def test_export_keeps_file_names_and_edits(commits: Commits, run: Run) -> None:
    Path("dashboards").mkdir()
    PUMPS_FILE.write_text('{"version": 1, "name": "Hall 2"}')
    run("import")
    create_dashboard(commits, PUMPS, "anna", NOW)
    assert run("export") == "dashboards: 2 dashboards\n"
    assert read_dashboard_file(Path("dashboards/pumps-2.json")).dashboard == PUMPS

    for mistake in ("600", "oops"):
        edit(PUMPS_FILE, "86400", mistake)
        edited = PUMPS_FILE.read_text()
        assert "pumps.json.orig" in run("export")
        assert Path("dashboards/pumps.json.orig").read_text() == edited
        assert read_dashboard_file(PUMPS_FILE).dashboard == Dashboard(VERSION, "Hall 2")

    shutil.copy(PUMPS_FILE, "dashboards/twin.json")
    with pytest.raises(RejectError, match=r"twin.json:2: this is the same dashboard as dashboards/pumps.json"):
        run("import")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (b'"width": 13', ":5: .*<= 12"),
        (b'"colour": "red"', ":5: .*unknown field `colour`"),
        (b'"width": ,', ":5: this is not valid JSON"),
        (b"<<<<<<< HEAD", ":5: .*merge conflict"),
        (b'"title": "\xe9"', ":5: this is not UTF-8"),
        (b'"title": "\\ud800"', ":1: this is not a valid dashboard"),
        pytest.param(b'"title": ' + b"[" * 200_000, ":1: .*too deeply nested", id="nested"),
    ],
)
def test_mistake_is_reported_with_file_and_line(tmp_path: Path, line: bytes, message: str) -> None:
    start = b'{"version": 1, "name": "A",\n"panels": [\n{"kind": "alarms", "width": 1},\n{"kind": "alarms",\n'
    (tmp_path / "a.json").write_bytes(start + line + b"\n}]}")

    with pytest.raises(RejectError, match=f"a.json{message}"):
        read_dashboard_file(tmp_path / "a.json")


def test_map_and_table_are_exported_and_imported_unchanged(commits: Commits, run: Run) -> None:
    sample = decode_dashboard((ROOT / "tests/compatibility/golden/dashboards/version-9.json").read_bytes())
    create_dashboard(commits, sample, "anna", NOW)
    run("export")

    (file,) = transfer.import_dashboards(commits, [Path("dashboards")], NOW)
    assert (read_dashboard_file(file.path).dashboard, file.outcome) == (sample, transfer.Outcome.UNCHANGED)


def test_file_that_was_exported_with_a_lower_version_is_neither_edited_nor_stale(
    commits: Commits, run: Run, ids: dict[str, str]
) -> None:
    fields = {"version": 1, "name": "Pumps", "last_s": 86_400, "device": "", "site": "", "panels": []}
    checksum = hashlib.sha256(json.dumps(fields, sort_keys=True).encode()).hexdigest()[:16]
    exported = {"id": ids["Pumps"], "checksum": checksum, **fields}

    PUMPS_FILE.write_text(json.dumps(exported | {"name": "Hall 2"}))
    (file,) = transfer.import_dashboards(commits, [PUMPS_FILE], NOW)
    assert file.outcome == transfer.Outcome.UPDATED

    PUMPS_FILE.write_text(json.dumps(exported))
    assert run("export") == "dashboards: 2 dashboards\n"
    assert not PUMPS_FILE.with_suffix(".json.orig").exists()
