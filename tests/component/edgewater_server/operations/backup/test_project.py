"""A backup has the project's files, and a restore writes them only where nothing can be lost."""

import errno
import functools
import os
import shutil
from pathlib import Path

import pytest

from edgewater.errors import EdgewaterError, StopError
from edgewater_server.stack.kept_versions import SETTINGS, KeptVersions
from edgewater_server.stack.last_run import LastRun
from edgewater_server.stack.settings_file import read_settings
from edgewater_server.stack.unattended import run_unattended
from edgewater_server.stack.up import UpCommand, UpOptions
from edgewater_server.stack.watched_files import FILE_BYTES_MAX, Program, read_program
from stream_jobs.ingest.mappings.owner_file import VERDICTS_SUFFIX
from tests.support.data.backups import DATA, SUM, back_up, contents, flip_bit, make_stack, run_command, total

FILES = {
    "edgewater.toml": """
[project]
files = ["boiler.py", "jobs/daily.sql"]
[mapping]
mqtt = "mqtt://anna:plain-password@localhost"
[to.pager]
python = "pager.py:send"
[to.hook]
secret = "file:hook.token"
headers = { Key = "env:HOOK_KEY", Site = "env:HOOK_SITE" }
""",
    "boiler.py": "import lib.units\n",
    "lib/units.py": "KELVIN = 273.15\n",
    "jobs/daily.sql": "SELECT 1\n",
    "pager.py": "def send(alarm): ...\n",
}


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    return make_stack(tmp_path_factory.mktemp("template"))


@pytest.fixture
def run(template, tmp_path, monkeypatch, capsys):
    """Run commands in a project whose files have run."""
    shutil.copytree(template, tmp_path / "old" / DATA)
    monkeypatch.chdir(tmp_path / "old")
    monkeypatch.delenv("EDGEWATER_PROJECT", raising=False)
    for name, text in {**FILES, "hook.token": "the-token"}.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)
    keep("boiler.py", "jobs/daily.sql")
    return functools.partial(run_command, capsys)


def keep(*programs, settings="edgewater.toml"):
    versions = {Program("function", Path(name)): read_program(Path(name)) for name in programs}
    KeptVersions(DATA).replace({Program(SETTINGS, Path(settings)): read_settings(Path(settings)), **versions})


def back_up_and_leave(run):
    """Make a backup, and change to an empty folder."""
    backup = back_up(run, folder=Path.cwd().parent / "copies")
    os.mkdir("../new")
    os.chdir("../new")
    return backup


def read_project(folder="."):
    files = {str(path): content for path, content in contents(Path(folder)).items() if content is not None}
    return {name: content.decode() for name, content in files.items() if not name.startswith(DATA.name)}


def test_restore_writes_private_files_and_names_the_missing_secrets(run, monkeypatch):
    monkeypatch.setenv("HOOK_SITE", "the-site")
    backup = back_up_and_leave(run)

    output = run("restore", backup).out

    assert read_project() == read_project(backup / "edgewater-project") == FILES
    for folder in (Path(), backup / "edgewater-project"):
        assert {(folder / name).stat().st_mode & 0o777 for name in FILES} == {0o600}
    assert not any(b"the-token" in data or b"the-site" in data for data in filter(None, contents(backup).values()))
    assert "before `up`: env:HOOK_KEY, file:hook.token\n" in output
    assert sorted(os.listdir(DATA)) == [".gitignore", "ca", "lake", "run"]


def keep_job(*data_files):
    Path("scores.py").write_text("from edgewater import Job\njob = Job('scores')\nMODEL = 'model.onnx'\n")
    job = Program("job", Path("scores.py"))
    versions = KeptVersions(DATA).list_versions() | {job: read_program(job.path)}
    KeptVersions(DATA).replace(versions, {job: [Path(os.path.abspath(name)) for name in data_files]})


def test_data_files_and_includes_come_back_without_secrets_and_the_others_are_named(run, tmp_path):
    header = "# /// script\n# [tool.edgewater]\n# include = ['gone.csv', '**']\n# ///\n"
    Path("boiler.py").write_text(header + FILES["boiler.py"])
    Path("lib/probe").write_text("#!/bin/sh")
    Path("lib/probe").chmod(0o755)
    Path(".limits").write_text("9" * (FILE_BYTES_MAX + 1))
    Path("alias").symlink_to("hook.token")
    (tmp_path / "shared.csv").write_text("shared")
    keep("boiler.py", "jobs/daily.sql")
    keep_job(".limits", "hook.token", "absent.pkl", "../shared.csv")
    expected = {name: text for name, text in read_project().items() if text != "the-token"}
    Path("pager.py").write_text("broken(")
    back_up(run, folder=Path("backups"))

    output = run("backup", "backups")
    backup = Path(output.out.partition(": ")[0]).absolute()
    os.mkdir("../new")
    os.chdir("../new")
    run("restore", backup)

    assert read_project() == expected
    assert sorted(os.listdir(backup / "edgewater-project")) == sorted(set(os.listdir()) - {DATA.name})
    assert [Path(name).stat().st_mode & 0o777 for name in ("lib/probe", ".limits")] == [0o700, 0o600]
    for name in ("gone.csv", "absent.pkl", str(tmp_path / "shared.csv")):
        assert name in output.err
    assert not (backup / "edgewater-outside-project").exists()


def test_data_file_is_linked_unless_it_or_its_earlier_copy_has_changed(run):
    names = ("same", "retrained", "damaged")
    for name in names:
        Path(name).write_text("weights 1")
    keep_job(*names)
    first = back_up(run) / "edgewater-project"
    Path("retrained").write_text("weights 2")
    flip_bit(first / "damaged")

    second = back_up(run) / "edgewater-project"

    assert [(second / name).samefile(first / name) for name in names] == [True, False, False]
    assert [(second / name).read_text() for name in names] == ["weights 1", "weights 2", "weights 1"]


def test_backup_of_a_restored_job_that_has_not_run_has_its_named_model_and_warns(run):
    Path("edgewater.toml").write_text('[project]\nfiles = ["scores.py"]\n')
    Path("model.onnx").write_text("weights")
    keep()
    keep_job("model.onnx")
    run("restore", back_up_and_leave(run))

    output = run("backup", "../copies")

    assert "scores.py has not run here yet" in output.err
    assert Path(output.out.partition(": ")[0], "edgewater-project/model.onnx").read_text() == "weights"


def test_unattended_start_tolerates_failing_programs_after_a_restore_but_not_in_a_new_folder(run, monkeypatch):
    Path("edgewater.toml").write_text('[project]\nfiles = ["boiler.py"]\n')
    keep("boiler.py")
    run("restore", back_up_and_leave(run))
    Path("boiler.py").write_text("broken(")
    plans = []
    monkeypatch.setattr(UpCommand, "run", lambda up: plans.append(up._plan))
    LastRun(DATA).keep()  # All that a start which failed has done.

    run_unattended(UpOptions())
    assert [plan.tolerates_failures for plan in plans] == [True]

    with pytest.raises(EdgewaterError, match=r"boiler\.py"):
        run_unattended(UpOptions(directory=Path("other"), config=Path("edgewater.toml")))
    Path("edgewater.toml").write_text("[project")
    with pytest.raises(EdgewaterError, match=r"edgewater\.toml"):
        run_unattended(UpOptions())


def test_restore_brings_back_what_the_mappings_need(run):
    settings = '[project]\n[[mappings]]\nformat = "decode.py:parse"\n[[mappings]]\nschema = "order.avsc"\n'
    files = {"edgewater.toml": settings, "decode.py": "import scale\n", "scale.py": "N = 2\n", "order.avsc": '"long"'}
    for name, text in files.items():
        Path(name).write_text(text)
    keep()
    verdicts = DATA / "run" / f"mapping{VERDICTS_SUFFIX}"
    verdicts.write_bytes(b"verdicts")

    run("restore", back_up_and_leave(run))

    assert read_project() == files
    assert verdicts.read_bytes() == b"verdicts"


def test_backup_has_the_version_that_worked_and_says_so(run):
    Path("boiler.py").write_text("broken(")

    output = run("backup", "../copies")

    assert "boiler.py has changes that `up` has not applied" in output.err
    assert read_project(Path(output.out.partition(": ")[0], "edgewater-project")) == FILES


def test_later_backup_lacks_a_removed_file_and_the_earlier_one_keeps_it(run):
    first = back_up(run)
    Path("edgewater.toml").write_text('[project]\nfiles = ["jobs/daily.sql"]\n')
    keep("jobs/daily.sql")

    assert set(read_project(back_up(run) / "edgewater-project")) == {"edgewater.toml", "jobs/daily.sql"}
    assert read_project(first / "edgewater-project") == FILES


def test_backup_of_a_restored_site_that_has_not_run_has_its_files(run):
    run("restore", back_up_and_leave(run))

    assert read_project(back_up(run) / "edgewater-project") == FILES


def test_project_with_settings_gets_no_file(run):
    backup = back_up_and_leave(run)
    Path("edgewater.toml").write_text("[project]\n")

    assert "the project's files are left as they are" in run("restore", backup).out
    assert read_project() == {"edgewater.toml": "[project]\n"}


def test_restore_overwrites_nothing_and_follows_no_link_out_of_the_project(run, tmp_path):
    backup = back_up_and_leave(run)
    (tmp_path / "elsewhere").mkdir()
    Path("boiler.py").write_text("mine")
    Path("lib").symlink_to(tmp_path / "elsewhere")
    Path("pager.py").symlink_to(tmp_path / "elsewhere/pager.py")

    output = run("restore", backup).out

    assert Path("boiler.py").read_text() == "mine"
    assert os.listdir(tmp_path / "elsewhere") == []
    assert "boiler.py exists" in output
    assert "lib/units.py is not restored" in output
    assert Path("edgewater.toml").read_text() == FILES["edgewater.toml"]


def test_file_from_outside_the_project_stays_in_the_backup(run, tmp_path):
    (tmp_path / "shared.py").write_text("shared")
    keep("../shared.py")
    backup = back_up_and_leave(run)
    (tmp_path / "shared.py").unlink()

    output = run("restore", backup).out

    assert not (tmp_path / "shared.py").exists()
    assert Path(output.partition("the backup has it as ")[2].splitlines()[0]).read_text() == "shared"


def test_settings_under_another_name_count_as_the_projects(run):
    Path("edgewater.toml").rename("site.toml")
    keep(settings="site.toml")
    backup = back_up_and_leave(run)
    Path("site.toml").write_text("")

    run("restore", backup)

    assert read_project() == {"site.toml": ""}


def test_files_go_beside_the_data_folder_and_only_if_that_is_a_projects(run):
    backup = back_up_and_leave(run)

    assert "functions and jobs stay in" in run("restore", backup, "--dir", "../trial").out
    run("restore", backup, "--dir", Path("../third") / DATA)

    assert os.listdir() == []
    assert read_project("../third") == FILES


def test_restore_that_is_killed_at_any_file_is_finished_by_the_next(run, monkeypatch):
    backup = back_up_and_leave(run)
    folder, replace, states = Path.cwd(), os.replace, []

    def copy_then_replace(source, target):
        states.append(shutil.copytree(folder, folder.with_name(f"killed-{len(states)}")))
        replace(source, target)

    with monkeypatch.context() as patch:
        patch.setattr(os, "replace", copy_then_replace)
        run("restore", backup)

    assert len(states) > len(FILES)
    for state in states[: len(FILES) + 1]:
        os.chdir(state)
        assert "file:hook.token" in run("restore", backup).out
        assert read_project() == FILES
        assert total(DATA) == SUM


def test_read_only_project_does_not_keep_the_data_from_being_restored(run, monkeypatch):
    backup = back_up_and_leave(run)
    real_open = os.open

    def open_read_only(path, *arguments, **options):
        if str(path).endswith(".restoring"):
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))
        return real_open(path, *arguments, **options)

    monkeypatch.setattr(os, "open", open_read_only)

    assert "edgewater.toml is not restored: Read-only file system" in run("restore", backup).out
    assert total(DATA) == SUM


def test_damaged_backup_writes_no_file(run):
    backup = back_up_and_leave(run)
    flip_bit(backup / "edgewater-project/pager.py")

    with pytest.raises(StopError, match=r"pager\.py does not match"):
        run("restore", backup)
    assert os.listdir() == []


def test_restore_says_if_the_restored_settings_name_another_lake(run, tmp_path):
    Path("edgewater.toml").write_text(f"[project]\n[worker]\nlake = '{tmp_path / 'old' / DATA / 'lake'}'\n")
    keep()

    assert "remove [worker] lake" in run("restore", back_up_and_leave(run)).out
