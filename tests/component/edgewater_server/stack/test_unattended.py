"""Which settings `up --unattended` starts with, and what it keeps for the next start. No service runs."""

import os
import stat
import subprocess
import tomllib
from collections.abc import Callable
from pathlib import Path

import pytest

from edgewater.errors import EdgewaterError, StopError
from edgewater.settings.loading import load_settings
from edgewater.settings.project import FOLDER_VARIABLE
from edgewater.status.decoding import load_status
from edgewater.status.service_environment import LOG_FORMAT_VARIABLE
from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile
from edgewater.system.backoff import Backoff
from edgewater.system.processes.process_state import read_process_start
from edgewater_server.stack.boot_plan import list_unit_notices
from edgewater_server.stack.kept_versions import KEPT_FILE, SETTINGS, KeptVersions
from edgewater_server.stack.last_run import LastRun
from edgewater_server.stack.settings_file import read_settings
from edgewater_server.stack.stack import StackAddresses
from edgewater_server.stack.stand_ins import try_resume_retention
from edgewater_server.stack.unattended import run_unattended
from edgewater_server.stack.up import UpCommand, UpOptions
from edgewater_server.stack.watched_files import Program, Version, read_program
from edgewater_server.stack_files.previous_run import read_origin
from stream_jobs.worker.settings import WorkerSettings
from stream_jobs.worker.stack_start import StackStart
from tests.support.cases import as_extended
from tests.support.wait import until

DATA = Path("edgewater-data")
FILE = Path("edgewater.toml")
GOOD = '[project]\n[worker]\nretention = "readings=1d"\n'
LONGER = GOOD.replace("1d", "9d")
CALL = '[[calls]]\nfunction = "valve"\n'


@pytest.fixture(autouse=True)
def _site_that_has_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv(FOLDER_VARIABLE, raising=False)
    monkeypatch.setattr("edgewater_server.stack.auto_reload.POLL_INTERVAL_S", 0.0)
    monkeypatch.setattr("edgewater_server.stack.auto_reload.STABLE_AFTER_S", 0.0)
    monkeypatch.setattr("edgewater_server.stack.settings_file.build_check_command", lambda *_: ["true"])
    FILE.write_text(GOOD)
    (DATA / "run").mkdir(parents=True)
    LastRun(DATA).update(str(DATA / "lake"), ())
    KeptVersions(DATA).replace({Program(SETTINGS, FILE): read_settings(FILE)})


def boot(config: Path | None = None, meanwhile: Callable[[UpCommand], None] = lambda _up: None) -> tuple[str, bool]:
    """Return the worker's retention, and whether it may delete rows."""
    results = []

    def run(up: UpCommand) -> int:
        with up._stack as stack, pytest.MonkeyPatch.context() as patch:
            patch.setattr(stack.supervisor, "_spawn", lambda _service: None)
            stack.addresses = StackAddresses("mqtt://127.0.0.1:1", 1, "127.0.0.1:2", "lake")
            up._watch_settings(up.options.config)
            stack._start_worker("worker", ())
            meanwhile(up)

            for name, value in stack.supervisor.services["worker"].environment.items():
                patch.setenv(name, value)
            settings = load_settings(WorkerSettings, "worker", file=up.options.config)
            assert settings.trim_log == StackStart("").is_complete()
            results.append((settings.retention, settings.trim_log))
        return 0

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(UpCommand, "run", run)
        run_unattended(UpOptions(config=config))
    return results[0]


def save(up: UpCommand, text: str) -> None:
    FILE.write_text(text)
    (watcher,) = up._reloader._watchers
    until(lambda: (up._reloader.poll(), watcher.good.files[FILE] == text.encode())[1], what="the end of the trial")


@pytest.mark.parametrize(
    "text",
    [
        "",
        GOOD[:-3],
        '[project]\nfiles = ["typo.py"]',
        LONGER + "[[alarms]]",
        *as_extended("# A comment\n", "\0" * 40, "[worker]\n"),
    ],
)
def test_broken_project_boots_from_its_copy_and_deletes_nothing(text: str) -> None:
    FILE.write_text(text)
    assert boot() == ("readings=1d", False)
    assert os.listdir(DATA / KEPT_FILE.parent) == [KEPT_FILE.name]


@pytest.mark.parametrize("text", [GOOD + "[[alarms]]", GOOD + '[agent]\ndevice = "not/a/name"\n'])
def test_retention_goes_on_if_the_broken_settings_have_the_same_worker_section(text: str) -> None:
    stand_ins = []
    FILE.write_text(text)
    assert boot(meanwhile=lambda up: stand_ins.extend(up._reloader.stand_ins)) == ("readings=1d", True)
    assert stand_ins == [str(FILE)]


@pytest.mark.parametrize("line", ["log_kept_s = 604800", "upkeep = false"])
def test_unknown_setting_in_the_file_and_in_its_copy_stops_the_start(line: str) -> None:
    FILE.write_text(f"{GOOD}{line}\n")
    KeptVersions(DATA).replace({Program(SETTINGS, FILE): read_settings(FILE)})

    with pytest.raises(
        EdgewaterError, match=rf"edgewater\.toml:4 \[worker\]: there is no setting '{line.split(maxsplit=1)[0]}'"
    ):
        boot()


@pytest.mark.parametrize("name", ["log_kept_s", "upkeep"])
def test_unknown_variable_stops_the_start_despite_a_good_copy(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(f"EDGEWATER_WORKER__{name.upper()}", "0")

    with pytest.raises(EdgewaterError, match=f"there is no setting '{name}'"):
        boot()


def boot_after_failed_start(text: str, monkeypatch: pytest.MonkeyPatch, meanwhile: Callable[[UpCommand], None]):
    def fail_with_saved_settings(up: UpCommand) -> None:
        if up._plan.stand_in is None:
            raise StopError("the port is in use")
        assert "the port is in use; its last good version" in up._reloader.warnings[str(FILE)]
        meanwhile(up)

    monkeypatch.setattr("edgewater_server.stack.auto_reload.RECHECK_BACKOFF", Backoff(0.001, 0.001))
    FILE.write_text(text)
    return boot(meanwhile=fail_with_saved_settings)


def wait_until_in_effect(up: UpCommand) -> None:
    (watcher,) = up._reloader._watchers
    until(lambda: (up._reloader.poll(), watcher.good.files[FILE] == FILE.read_bytes())[1], what="the saved settings")


@pytest.mark.parametrize("failed_trials", [0, 2])
def test_settings_that_failed_to_start_apply_without_a_save_once_they_work(failed_trials, monkeypatch) -> None:
    errors = ["the port is still in use"] * failed_trials

    def wait(up: UpCommand) -> None:
        monkeypatch.setattr(up._settings_file, "load_error", lambda: errors.pop() if errors else "")
        wait_until_in_effect(up)
        assert (errors, up._reloader.stand_ins, up._reloader.warnings) == ([], set(), {})

    assert boot_after_failed_start(GOOD + "# Edited\n", monkeypatch, wait) == ("readings=1d", True)


def test_failed_start_stays_a_problem_while_some_of_its_changes_wait_for_a_restart(monkeypatch) -> None:
    def wait(up: UpCommand) -> None:
        wait_until_in_effect(up)
        assert up._reloader.stand_ins == {str(FILE)}
        assert up._reloader.warnings[str(FILE)].endswith(
            "the port is in use; restart `edgewater up` to apply the changes to [log] port"
        )

        save(up, GOOD)
        assert (up._reloader.stand_ins, up._reloader.warnings) == (set(), {})

    boot_after_failed_start(GOOD + "[log]\nport = 1\n", monkeypatch, wait)


@pytest.mark.parametrize(("kind", "is_harmless"), [("job", True), ("function", False)])
def test_trial_that_restarts_the_functions_is_not_repeated(kind: str, is_harmless: bool) -> None:
    def check(up: UpCommand) -> None:
        saved = Version({}, programs=(Program(kind, Path("added.py")),))
        assert up._settings_file.is_trial_harmless(saved, Version({})) == is_harmless

    boot(meanwhile=check)


def test_status_records_what_the_next_start_needs_to_recognize_a_child() -> None:
    def record(up: UpCommand) -> None:
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
            up._stack.supervisor.services["worker"].process = child
            up._status = StatusFile(DATA / "run", "up", is_service=False)
            up._write_status()
            status = load_status(DATA / "run", "up", UpStatus)
            assert status.services[0]["process_start"] == read_process_start(child.pid)
            assert status.origin == read_origin(DATA / "run") != ""

    boot(meanwhile=record)


def test_start_after_a_failed_attempt_still_forwards_json_logs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(LOG_FORMAT_VARIABLE, "json")
    FILE.write_text(LONGER)
    forwards = []

    def fail_once(up: UpCommand) -> None:
        forwards.append(up._output._log_forwarder is not None)
        if len(forwards) == 1:
            raise StopError("log exited")

    boot(meanwhile=fail_once)
    assert forwards == [True, True]


def test_working_settings_boot_as_saved() -> None:
    assert boot(FILE.absolute()) == ("readings=1d", True)
    FILE.write_text(LONGER)
    assert boot() == ("readings=9d", True)


def test_project_that_others_can_change_is_not_loaded() -> None:
    FILE.write_text(LONGER)
    FILE.chmod(0o666)
    assert boot() == ("readings=1d", False)


def test_missing_file_is_an_error_only_if_the_command_line_names_it() -> None:
    FILE.unlink()
    assert boot() == ("readings=1d", False)
    with pytest.raises(EdgewaterError, match="does not exist"):
        boot(FILE)


@pytest.mark.parametrize("config", [None, FILE])
@pytest.mark.parametrize("text", ["", "[proj"])
def test_broken_settings_with_a_damaged_copy_are_an_error(text: str, config: Path | None) -> None:
    kept = DATA / KEPT_FILE
    kept.write_bytes(kept.read_bytes().replace(b"=1d", b"=1h"))
    FILE.write_text(text)
    with pytest.raises(StopError, match=r"has no settings|not TOML"):
        boot(config)


def test_settings_that_fail_to_start_give_way_unless_they_move_the_data() -> None:
    FILE.write_text(LONGER + '[agent]\ndevice = "not/a/name"\n')
    assert boot() == ("readings=1d", False)

    def refuse_other_lake(up: UpCommand) -> None:
        if up._stack.lake == "other":
            raise StopError("there is no lake")

    FILE.write_text(GOOD + 'lake = "other"\n')
    with pytest.raises(StopError, match="no lake"):
        boot(meanwhile=refuse_other_lake)


@pytest.mark.parametrize(("text", "resumes"), [(GOOD + "# Corrected\n", True), (LONGER, False)])
def test_corrected_settings_resume_retention_only_if_it_is_the_same(text: str, resumes: bool) -> None:
    def correct(up: UpCommand) -> None:
        assert not try_resume_retention(up._stack, up._settings_file)
        save(up, text)
        try_resume_retention(up._stack, up._settings_file)

    FILE.write_text("")
    assert boot(meanwhile=correct) == ("readings=1d", resumes)


@pytest.mark.parametrize(
    ("text", "kept"),
    [
        (GOOD + CALL, GOOD + CALL),
        (LONGER, GOOD),
        (LONGER + CALL, GOOD + CALL),
        ('[project]\ntimezone = "Europe/Berlin"\n[log]\nport = 1\n' + CALL, GOOD + CALL),
    ],
)
def test_save_is_kept_without_what_waits_for_a_restart(text: str, kept: str) -> None:
    def edit(up: UpCommand) -> None:
        up._reloader.keep_good_versions(up._kept)
        save(up, text)
        up._reloader.keep_good_versions(up._kept)

    boot(meanwhile=edit)
    content = KeptVersions(DATA).get(Program(SETTINGS, FILE)).files[FILE]
    assert tomllib.loads(content.decode()) == tomllib.loads(kept)


def test_kept_versions_are_complete_private_and_synced(monkeypatch: pytest.MonkeyPatch) -> None:
    program = Program("function", Path("boiler.py"))
    program.path.write_text("import calibration, absent\n")
    Path("calibration.py").write_text("OFFSET = 1\n")
    synced = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor).st_ino))

    KeptVersions(DATA).replace({program: read_program(program.path)})

    file = DATA / KEPT_FILE
    assert KeptVersions(DATA).get(program) == read_program(program.path)
    assert b"retention" not in file.read_bytes()
    assert synced[-2:] == [file.stat().st_ino, file.parent.stat().st_ino]
    assert [stat.S_IMODE(path.stat().st_mode) for path in (file, file.parent)] == [0o600, 0o700]


def test_only_the_main_process_of_a_unit_is_told_to_add_the_option(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SYSTEMD_EXEC_PID", str(os.getppid()))
    assert list_unit_notices() == []
    monkeypatch.setenv("SYSTEMD_EXEC_PID", str(os.getpid()))
    assert "--unattended" in list_unit_notices()[0]["text"]
