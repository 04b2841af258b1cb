"""Files that are saved while `edgewater up` runs: services only ever read a version that loads."""

import errno
import os
import random
import shutil
import stat
import subprocess
import sys
import traceback
from collections.abc import Iterator
from pathlib import Path

import pytest

from edge_agent.functions.loader import check_syntax, load_file
from edge_agent.functions.wsgi.http_ports import may_have_app
from edgewater.errors import SettingsError, StopError
from edgewater.settings.toml_file import TomlFile
from edgewater.status.agent import AgentStatus
from edgewater.status.base import Status
from edgewater.status.ingest import MappingStatus
from edgewater.system.shared_files import last_good_files
from edgewater.system.shared_files.last_good_files import version_of
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.fleet.gateway.call_rules import read_call_rules
from edgewater_server.operations.check.saved_settings import check_file
from edgewater_server.operations.check.settings import check_settings
from edgewater_server.serving.supervisor import Service, Supervisor
from edgewater_server.stack import watched_files
from edgewater_server.stack.auto_reload import AutoReloader
from edgewater_server.stack.kept_versions import KeptVersions
from edgewater_server.stack.settings_file import SettingsFile
from edgewater_server.stack.stack import Stack
from edgewater_server.stack.watched_files import FunctionFile, JobFile, WatchedFile
from stream_jobs.ingest.mappings.definition.config import load_mappings, parse_document
from stream_jobs.ingest.mappings.reloader import MappingReloader
from stream_jobs.jobs.loader import load_job
from tests.support.data.statuses import make_function_entry
from tests.support.faults.failing_files import watch_files
from tests.support.faults.power_disk import PowerDisk
from tests.support.wait import until

FUNCTION = "from edgewater import every\n\n\n@every(1)\ndef measure():\n    return {}\n"
JOB = (
    'from edgewater import Job\njob = Job("hot")\n'
    '@job.step(stream="readings", table="{}")\ndef step(rows):\n    return rows\n'
)
ALARM = '[[alarms]]\nname = "{}"\nreading = "temperature"\nabove = 80\nto = []\n'
MAPPING = '[[mappings]]\nname = "{}"\npreset = "number"\n'
CALLS = '[[calls]]\nfunction = "{}"\n'
RECEIVER = '[to.mine]\npython = "saved_receiver.py:store"\n'


class FakeSupervisor(Supervisor):
    """Records restarts instead of running services."""

    def __init__(self, run_dir: Path) -> None:
        super().__init__(run_dir)
        self.services = {name: Service(name, []) for name in ("agent", "job", "alarms", "gateway", "mapping")}
        self.restarted: list[str] = []
        self.functions: list[dict[str, str]] = []
        self.mapping: MappingStatus | None = None
        self.runs_well = False

    def restart(self, name: str, *, by_signal: bool = False) -> None:
        self.restarted.append(name)
        if not by_signal:
            self.services[name].failure = ""

    def start_service(self, name: str) -> None:
        self.services[name] = Service(name, [])

    def status(self, name: str, _status_type: type) -> Status | None:
        if name == "mapping":
            return self.mapping
        functions = [make_function_entry(**{"version": "", **function}) for function in self.functions]
        return AgentStatus(functions=functions) if name == "agent" else None

    def is_stable(self, name: str) -> bool:
        return self.runs_well and not self.services[name].failure


class World:
    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.folder = folder
        self.monkeypatch = monkeypatch
        self.lines: list[str] = []
        self.supervisor = FakeSupervisor(folder / "run")
        self.files = AutoReloader(self.supervisor, self.lines.append)

    def watch(self, name: str, text: str, service: str = "", *, checked: bool = False) -> Path:
        """Write and watch a file. Unless it is `checked` by the real, slow check, every version passes."""
        path = self.folder / name
        path.write_text(text)
        file: WatchedFile = SettingsFile(path, self.supervisor, self.supervisor.start_service)
        if service:
            file = (FunctionFile if service == "agent" else JobFile)(path, self.supervisor, [service])
        if not checked:
            self.monkeypatch.setattr(file, "check_command", lambda: ["true"])
        self.files.watch(file)
        return path

    def wait(self, words: str) -> None:
        until(lambda: (self.files.poll(), any(words in line for line in self.lines))[1], what=words)
        self.lines.clear()

    def become(self, service: str) -> None:
        """Read files as that service does from now on."""
        self.monkeypatch.setenv(last_good_files.VARIABLE, str(self.supervisor.copies_dir / service))

    def measure(self, path: Path) -> object:
        self.become("agent")
        check_syntax(path)
        return load_file(path.resolve()).functions["measure"].call()

    def table(self, path: Path) -> str:
        self.become("job")
        return next(iter(load_job(path).steps[0].tables))


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    monkeypatch.setattr("edgewater_server.stack.auto_reload.POLL_INTERVAL_S", 0.0)
    monkeypatch.setattr("edgewater_server.stack.auto_reload.RETRY_S", 0.0)
    monkeypatch.setattr("edgewater_server.stack.auto_reload.STABLE_AFTER_S", 0.0)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr(sys, "path_hooks", [*sys.path_hooks])
    world = World(tmp_path, monkeypatch)
    yield world
    world.files.close()
    forget_modules()


def test_function_file_that_fails_to_load_is_reported_and_does_not_hold_up_another(world: World) -> None:
    one = world.watch("saved_one.py", FUNCTION.format(1), "agent", checked=True)
    other = world.watch("saved_other.py", FUNCTION.format(1), "agent", checked=True)
    one.write_text("x = 1 / 0\n")
    world.wait("saved_one.py:1: ZeroDivisionError: division by zero; the previous version stays active")
    assert world.supervisor.restarted == []
    other.write_text(FUNCTION.format(2))
    world.wait("saved_other.py changed; reloading it")
    assert world.supervisor.restarted == ["agent"]
    assert (world.measure(one), world.measure(other)) == (1, 2)
    assert world.files.warnings[str(one)].startswith(f"{one} cannot be loaded")


def test_function_file_that_declares_nothing_is_switched_off_but_a_blank_one_is_not(world: World) -> None:
    path = world.watch("saved_one.py", FUNCTION.format(1), "agent", checked=True)
    path.write_text("\n")
    world.wait("the previous version stays active")
    assert world.measure(path) == 1

    path.write_text(FUNCTION.format(1).replace("@every", "# @every"))
    world.wait("saved_one.py changed; it declares nothing, so it is switched off")
    assert last_good_files.is_switched_off(path)
    assert world.supervisor.restarted == ["agent"]
    assert "declares no function that can run" in world.files.warnings[str(path)]

    path.write_text(FUNCTION.format(2))
    world.wait("saved_one.py changed; reloading it")
    assert (world.measure(path), world.files.warnings) == (2, {})


def test_function_that_was_switched_off_while_stopped_stays_off_when_its_file_breaks(world: World) -> None:
    path = world.folder / "saved_one.py"
    path.write_text(FUNCTION.format(1))
    program = watched_files.Program("function", path)
    KeptVersions(world.folder).replace({program: watched_files.read_program(path)})
    world.become("agent")
    world.monkeypatch.setattr(world.supervisor, "check", list)

    for text, stand_ins in [("# @every(1)\n", set()), ("", {str(path)})]:
        path.write_text(text)
        kept = KeptVersions(world.folder)
        files = AutoReloader(world.supervisor, world.lines.append)
        files.watch_from_kept(FunctionFile(path, world.supervisor, ["agent"]), kept.get(program))
        assert last_good_files.is_switched_off(path)

        files.poll()
        files.keep_good_versions(kept)
        assert files.stand_ins == stand_ins
    assert "saved_one.py declares no function that can run" in world.lines[0]


def test_data_files_of_a_job_are_kept_until_it_has_loaded_others(world: World) -> None:
    path = world.folder / "saved_job.py"
    limits = world.folder / "limits.csv"
    limits.write_text("80")
    program = watched_files.Program("job", path)
    world.become("job")

    def run_up(first_line: str, *, is_ready: bool) -> list[Path] | None:
        path.write_text(first_line + JOB.format("hot"))
        files = AutoReloader(world.supervisor, world.lines.append)
        files.watch(JobFile(path, world.supervisor, ["job"]))
        world.monkeypatch.setattr(world.supervisor, "status", lambda *_: Status(ready=is_ready))
        kept = KeptVersions(world.folder)
        before = kept.get_data_files(program)
        files.keep_good_versions(kept)
        assert kept.get_data_files(program) == before

        load_job(path)
        files.keep_good_versions(kept)
        return KeptVersions(world.folder).get_data_files(program)

    assert run_up(f"open({str(limits)!r}).close()\n", is_ready=True) == [limits]
    assert run_up("", is_ready=False) == [limits]
    assert run_up("", is_ready=True) == []


def test_deleted_files_are_still_loaded_and_restoring_one_restarts_nothing(world: World) -> None:
    function = world.watch("saved_one.py", FUNCTION.format(1) + "app = None\n", "agent")
    job = world.watch("saved_job.py", JOB.format("first"), "job")
    settings = world.watch("plant.toml", ALARM.format("hot") + MAPPING.format("house"))
    for path in (function, job, settings):
        path.unlink()
        world.wait(f"{path} does not exist; the previous version stays active")
    assert world.measure(function) == 1
    assert may_have_app(str(function))
    assert world.table(job) == "first"
    assert [*AlarmConfig(settings).alarms] == ["hot"]
    assert [mapping.name for mapping in load_mappings(settings)] == ["house"]
    job.write_text(JOB.format("first"))
    world.wait("saved_job.py changed back to the running version")
    assert world.supervisor.restarted == []
    assert len(world.files.warnings) == 2


def test_last_good_version_keeps_the_users_path_neighbours_and_traceback(world: World) -> None:
    (world.folder / "saved_neighbour.py").write_text("NAME = 'next door'\n")
    source = FUNCTION.format("__file__, NAME") + "from saved_neighbour import NAME\ndef fail(): raise KeyError(7)\n"
    path = world.watch("saved_one.py", source, "agent")
    path.write_text("broken(\n" * 20)
    assert world.measure(path) == (str(path), "next door")
    with pytest.raises(KeyError) as raised:
        sys.modules["saved_one"].fail()
    frame = traceback.extract_tb(raised.tb)[-1]
    assert (frame.filename, frame.lineno, frame.line) == (str(path), 8, "def fail(): raise KeyError(7)")


def test_link_that_is_pointed_elsewhere_counts_as_a_save(world: World) -> None:
    link = world.folder / "saved_link.py"
    link.symlink_to("saved_first.py")
    world.watch(link.name, FUNCTION.format(1), "agent", checked=True)
    for name, source, words in (
        ("saved_bad.py", "(", "SyntaxError"),
        ("saved_new.py", FUNCTION.format(2), "reloading"),
    ):
        assert world.measure(link) == 1
        (world.folder / name).write_text(source)
        link.unlink()
        link.symlink_to(name)
        world.wait(words)
    assert world.measure(link) == world.measure(world.folder / "saved_first.py") == 2


def test_job_that_passes_its_check_but_keeps_failing_is_rolled_back_to_the_last_that_ran(world: World) -> None:
    job = world.watch("saved_job.py", JOB.format("first"), "job")
    job.write_text(JOB.format("second"))
    world.wait("reloading it")
    world.supervisor.runs_well = True
    world.files.poll()
    world.supervisor.runs_well = False
    job.write_text(JOB.format("third"))
    world.wait("reloading it")
    assert world.table(job) == "third"
    world.supervisor.services["job"].failure = "exited with status 1: no such column"
    world.wait("cannot be loaded: job exited with status 1: no such column; the previous version stays active")
    assert world.table(job) == "second"
    assert world.supervisor.restarted == ["job"] * 3


def test_function_that_the_agent_rejects_is_rolled_back_but_not_for_another_files_error(world: World) -> None:
    path = world.watch("saved_one.py", FUNCTION.format(1), "agent")
    path.write_text(FUNCTION.format(2))
    world.wait("reloading it")
    other = {"name": "/srv/other.py", "last_error": "ImportError"}
    world.supervisor.functions = [other, {"name": "measure", "version": version_of(path.read_bytes()).hex()}]
    world.files.poll()
    path.write_text(FUNCTION.format(3))
    world.wait("reloading it")
    world.supervisor.functions = [other, {"name": str(path), "last_error": "OSError: port busy"}]
    world.wait("cannot be loaded: OSError: port busy; the previous version stays active")
    assert world.measure(path) == 2


def test_function_moved_between_files_is_loaded_once_the_old_file_gives_it_up(world: World) -> None:
    old, new = (world.watch(name, FUNCTION.format(1), "agent") for name in ("saved_old.py", "saved_new.py"))
    new.write_text(FUNCTION.format(2))
    world.wait("reloading it")
    world.supervisor.functions = [{"name": "measure", "last_error": "another file has a function measure too"}]
    world.wait("saved_new.py changed but cannot be loaded")
    old.write_text(FUNCTION.format(3))
    world.wait("saved_old.py changed; reloading it")
    world.supervisor.functions = [{"name": "rest", "version": version_of(old.read_bytes()).hex()}]
    world.wait("saved_new.py changed; reloading it")
    assert world.measure(new) == 2


def test_save_on_a_full_disk_keeps_the_last_good_version_and_is_loaded_later(world: World) -> None:
    path = world.watch("saved_one.py", FUNCTION.format(1), "agent")

    def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with pytest.MonkeyPatch.context() as full:
        full.setattr(watched_files, "write_copies", fail)
        path.write_text(FUNCTION.format(2))
        world.wait("No space left on device")
        assert world.measure(path) == 1
    world.wait("reloading it")
    assert (world.measure(path), world.files.warnings) == (2, {})


def test_saved_settings_reload_rules_and_name_what_needs_a_restart(world: World) -> None:
    first = ALARM.format("hot") + CALLS.format("a") + MAPPING.format("house")
    path = world.watch("plant.toml", first)
    changed = ALARM.format("hotter") + CALLS.format("b") + MAPPING.format("barn")
    path.write_text(changed + '[bridge]\nmqtt = "mqtt://me:sesame@127.0.0.1"\n')
    advice = "restart `edgewater up` to apply the changes to [bridge] mqtt"
    world.wait(f"{path} changed; {advice}")
    assert world.files.warnings == {str(path): f"{path} changed: {advice}"}
    world.become("alarms")
    assert [*AlarmConfig(path).alarms] == ["hotter"]
    world.become("gateway")
    assert read_call_rules(path)[0].function == ("b",)
    world.become("mapping")
    assert [mapping.name for mapping in load_mappings(path)] == ["barn"]
    world.become("bridge")
    assert TomlFile.read(path).text == first
    path.write_text(f"# only a comment is new\n{first}")
    world.wait("reloading it")
    assert world.files.warnings == {}


@pytest.mark.parametrize(
    ("before", "after"), [("", ALARM.format("hot")), (ALARM.format("hot"), "")], ids=["add", "drop"]
)
def test_first_and_last_alarm_take_effect_like_any_other(world: World, before: str, after: str) -> None:
    if not before:
        del world.supervisor.services["alarms"]
    path = world.watch("plant.toml", before)
    path.write_text(after)
    world.wait("reloading it")
    assert "alarms" in world.supervisor.services
    world.become("alarms")
    assert [*AlarmConfig(path).alarms] == (["hot"] if after else [])


def test_first_mapping_starts_its_service_and_one_that_the_service_refuses_is_rolled_back(world: World) -> None:
    del world.supervisor.services["mapping"]
    path = world.watch("plant.toml", "")
    section = '[mapping]\nmqtt = "mqtt://127.0.0.1:2"\n'
    path.write_text(section + MAPPING.format("house"))
    world.wait("plant.toml changed; reloading it")
    assert "mapping" in world.supervisor.services
    house = version_of(path.read_bytes()).hex()
    world.supervisor.mapping = MappingStatus(config_version=house)
    world.supervisor.runs_well = True
    world.files.poll()

    path.write_text(MAPPING.format("barn"))
    world.wait("restart `edgewater up` to apply the changes to [mapping] mqtt")
    world.files.poll()
    barn = version_of(path.read_bytes()).hex()
    world.supervisor.mapping = MappingStatus(config_version=house, rejected_version=barn, config_error="port in use")
    world.wait("cannot be loaded: port in use; the previous version stays active")
    world.become("mapping")
    assert [mapping.name for mapping in load_mappings(path)] == ["house"]


def forget_modules() -> None:
    """Act as a process that has been restarted."""
    for name in [name for name in sys.modules if name.startswith("saved_")]:
        del sys.modules[name]


def write_files(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


LAZY_FUNCTION = FUNCTION.replace("    return {}", "    from saved_package.scale import OFFSET\n    return OFFSET")
PACKAGE = {"saved_package/scale.py": "from .deep.base import BASE\nOFFSET = BASE + 1\n"}


@pytest.mark.parametrize("init_files", [(), ("saved_package/__init__.py", "saved_package/deep/__init__.py")])
def test_nested_module_imported_inside_a_function_is_reloaded_and_outlives_its_folder(
    world: World, init_files: tuple[str, ...]
) -> None:
    base = "saved_package/deep/base.py"
    write_files(world.folder, PACKAGE | {base: "BASE = 10\n"} | dict.fromkeys(init_files, ""))
    path = world.watch("saved_one.py", LAZY_FUNCTION, "agent")
    assert world.measure(path) == 11

    write_files(world.folder, {base: "BASE = 20\n"})
    world.wait(f"{world.folder / base} (used by {path}) changed; reloading it")
    assert world.supervisor.restarted == ["agent"]
    shutil.rmtree(world.folder / "saved_package")
    forget_modules()
    assert world.measure(path) == 21
    assert sys.modules["saved_package.deep.base"].__file__ == str(world.folder / base)


def test_broken_module_that_is_imported_inside_a_function_fails_the_check(world: World) -> None:
    base = world.folder / "saved_package/deep/base.py"
    write_files(world.folder, PACKAGE | {"saved_package/deep/base.py": "BASE = 10\n"})
    path = world.watch("saved_one.py", LAZY_FUNCTION, "agent", checked=True)
    base.write_text("BASE = 1 / 0\n")
    world.wait("base.py:1: ZeroDivisionError: division by zero; the previous version stays active")
    assert "base.py (used by" in world.files.warnings[str(path)]
    (world.folder / "saved_package/scale.py").unlink()
    world.wait("No module named 'saved_package.scale'")
    assert (world.measure(path), world.supervisor.restarted) == (11, [])


def test_check_of_a_job_names_the_line_of_a_module_that_only_its_step_imports(world: World) -> None:
    job = world.folder / "saved_job.py"
    job.write_text(JOB.format("first").replace("    return rows", "    import saved_shared"))
    (world.folder / "saved_shared.py").write_text("\nA = 1 / 0\n")
    copies = watched_files.read_program(job).list_copies(checked_against=watched_files.Version({}))
    watched_files.write_copies(world.supervisor.copies_dir / "job", copies)
    with pytest.raises(StopError, match=r"saved_shared\.py:2: ZeroDivisionError"):
        world.table(job)


def test_shared_module_is_kept_for_the_file_that_its_edit_breaks(world: World) -> None:
    shared = world.folder / "saved_shared.py"
    shared.write_text("A = B = 1\n")
    one = world.watch("saved_one.py", "from saved_shared import A\n" + FUNCTION.format("A"), "agent")
    other = world.watch("saved_other.py", "from saved_shared import B\n" + FUNCTION.format("B"), "agent", checked=True)
    shared.write_text("A = 2\n")
    world.wait("cannot import name 'B'")
    assert (world.measure(one), world.measure(other)) == (2, 1)


def test_module_that_appears_is_noticed_and_stays_hidden_until_it_has_passed(world: World) -> None:
    source = "try:\n    from saved_extra import VALUE\nexcept ImportError:\n    VALUE = 1\n" + FUNCTION.format("VALUE")
    path = world.watch("saved_one.py", source, "agent")
    (world.folder / "saved_extra.py").write_text("VALUE = 2\n")
    assert world.measure(path) == 1
    world.wait("saved_extra.py (used by")
    assert world.measure(path) == 2


def test_module_that_fails_only_in_the_agent_is_rolled_back_although_the_function_has_the_same_version(
    world: World,
) -> None:
    module = world.folder / "saved_shared.py"
    module.write_text("A = 1\n")
    path = world.watch("saved_one.py", "from saved_shared import A\n" + FUNCTION.format("A"), "agent")
    world.supervisor.functions = [{"name": "measure", "version": version_of(path.read_bytes()).hex()}]
    module.write_text("A = 2\n")
    world.wait("reloading it")
    world.files.poll()
    world.supervisor.functions = [{"name": str(path), "last_error": "OSError: port busy"}]
    world.wait("cannot be loaded: OSError: port busy")
    assert world.measure(path) == 1


def test_modules_of_a_job_and_of_a_receiver_are_reloaded_in_a_running_process(world: World) -> None:
    module = world.folder / "saved_shared.py"
    module.write_text("NAME = 'first'\n")
    (world.folder / "saved_receiver.py").write_text("import saved_shared\ndef store(rows): return saved_shared.NAME\n")
    job = world.watch("saved_job.py", "from saved_shared import NAME\n" + JOB.replace('"{}"', "NAME"), "job")
    settings = world.watch("plant.toml", ALARM.format("hot") + RECEIVER)
    world.become("alarms")
    assert AlarmConfig(settings).receivers["mine"].function([]) == "first"

    module.write_text("NAME = 'second'\n")
    until(lambda: (world.files.poll(), len(world.lines) == 2)[1], what="both reloads")
    module.write_text("broken(\n")
    assert AlarmConfig(settings).receivers["mine"].function([]) == "second"
    forget_modules()
    assert (world.table(job), world.supervisor.restarted) == ("second", ["job"])


def test_failing_gateway_does_not_roll_back_settings_saved_later(world: World) -> None:
    path = world.watch("plant.toml", ALARM.format("hot"))
    world.supervisor.services["gateway"].failure = "exited with status 1: the port is in use"
    path.write_text(ALARM.format("hotter"))
    world.wait("reloading it")
    world.files.poll()
    assert world.lines == []


def test_broken_receiver_or_settings_never_reach_the_alarms_process(world: World) -> None:
    receiver = world.folder / "saved_receiver.py"
    receiver.write_text("def store(rows): return 1\n")
    path = world.watch("plant.toml", ALARM.format("hot") + RECEIVER, checked=True)
    receiver.write_text("def store(\n")
    world.wait("saved_receiver.py:1: SyntaxError")
    path.write_text("[[alarms\n")
    world.wait("plant.toml:1: this is not TOML")
    world.become("alarms")
    assert AlarmConfig(path).receivers["mine"].function([]) == 1


def test_broken_or_deleted_schema_never_reaches_a_restarted_mapping_service(world: World) -> None:
    schema = world.folder / "level.avsc"
    schema.write_text('"long"')
    path = world.watch("plant.toml", MAPPING.format("m") + 'format = "avro"\nschema = "level.avsc"', checked=True)
    schema.write_text('"double"')
    world.wait("reloading it")
    schema.write_text("{")
    world.wait("it is no Avro schema")
    schema.unlink()
    world.wait("level.avsc does not exist")

    world.become("mapping")
    assert MappingReloader(path).mappings[0].schema.content == b'"double"'
    world.become("job")
    assert parse_document(TomlFile.read(path), service="mapping")[0].schema.content == b'"double"'


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("[worker]\ncommit_intervall_s = 1\n", "did you mean commit_interval_s"),
        ("[worker]\njob = 'hot.py'\n", "runs the default job"),
        ("[gateway]\ncalls_max = 0\n", "least allowed"),
        ("[bridge]\nmqtt = 'house'\n", "is not mqtt://"),
        ("[[calls]]\nsafe = true\n", "the function is missing"),
        ("[[mappings]]\nname = 'a'\npreset = 'numbr'\n", "numbr"),
        ("[[alarms]]\nname = 'a'\n", "one condition"),
        ("[to.me]\n", "needs one of"),
        ("[mqtt]\ngrants = 'nonsense'\n", "nonsense"),
        ("[mqtt]\nplain_text_port = 1884\n", "is for devices with a password"),
    ],
)
def test_settings_check_finds_an_error_in_any_table(tmp_path: Path, text: str, words: str) -> None:
    (tmp_path / "plant.toml").write_text(text)
    with pytest.raises(SettingsError, match=words):
        check_file(tmp_path / "plant.toml")


def test_saved_settings_are_checked_for_the_host_of_up(tmp_path: Path) -> None:
    path = tmp_path / "plant.toml"
    path.write_text("[mqtt]\nplain_text_port = 1884\n")
    file = SettingsFile(path, Stack(tmp_path).supervisor, print, host="0.0.0.0")

    assert subprocess.run(file.check_command(), check=False).returncode == 0


def test_mistake_for_the_controller_rejects_a_file_only_if_up_starts_one(tmp_path: Path) -> None:
    path = tmp_path / "plant.toml"
    path.write_text("[controller]\ndevices_max = 'many'\n")

    check_file(path)
    assert "devices_max" in check_settings(path, "").findings.warnings[0]
    with pytest.raises(SettingsError, match="devices_max"):
        check_file(path, "0.0.0.0")


def test_copies_for_services_are_private_and_last_for_one_run_only(tmp_path: Path) -> None:
    settings = tmp_path / "plant.toml"
    settings.write_text("")
    stack = Stack(tmp_path)
    copies = stack.supervisor.copies_dir
    watched_files.write_copies(copies / "alarms", {settings: b"left by a killed run"})
    with stack:
        assert not any(copies.iterdir())
        AutoReloader(stack.supervisor, print).watch(SettingsFile(settings, stack.supervisor, print))
        with pytest.raises(StopError, match="in use"), Stack(tmp_path):
            pass
        assert [stat.S_IMODE(path.stat().st_mode) for path in (copies, *copies.iterdir())] == [0o700, 0o600]
    assert not any(copies.iterdir())


MODEL_JOB = "from pathlib import Path\n" + JOB.replace('"{}"', 'Path(__file__).with_name("{}").read_text()')


def test_changed_model_reloads_its_job_unless_it_cannot_be_loaded(world: World) -> None:
    model = world.folder / "fitted.dat"
    model.write_text("first")
    job = world.watch("saved_job.py", MODEL_JOB.format(model.name), "job", checked=True)
    assert world.table(job) == "first"

    write_from_another_process(model, "half a fi")
    world.wait(f"{model} (used by {job}) changed but cannot be loaded")
    assert world.supervisor.restarted == []

    write_from_another_process(model, "second")
    world.wait(f"{model} (used by {job}) changed; reloading it")
    assert world.table(job) == "second"
    assert world.supervisor.restarted == ["job"]
    assert world.files.warnings == {}


def test_job_that_lacks_its_model_is_loaded_once_the_model_exists(world: World) -> None:
    job = world.watch("saved_job.py", JOB.format("first"), "job", checked=True)
    job.write_text(MODEL_JOB.format("fitted.dat"))
    world.wait("FileNotFoundError")

    (world.folder / "fitted.dat").write_text("second")
    world.wait("saved_job.py changed; reloading it")


def test_saving_an_unchanged_job_file_reloads_it(world: World) -> None:
    job = world.watch("saved_job.py", JOB.format("first"), "job")
    os.utime(job, (1, 1))
    world.wait("saved_job.py changed; reloading it")
    assert world.supervisor.restarted == ["job"]


def write_from_another_process(path: Path, text: str) -> None:
    """This process has loaded the job, and a file that a job's own process writes is not watched."""
    subprocess.run(["tee", path], input=text, text=True, stdout=subprocess.DEVNULL, check=True)


@pytest.mark.parametrize("saved", ["edgewater.toml", "limits.py"])
def test_applied_file_survives_a_power_cut(world: World, tmp_path_factory, seed: int, saved: str) -> None:
    texts = {"edgewater.toml": ALARM.format("hot"), "limits.py": "", "f.py": "import limits\n" + FUNCTION.format(1)}
    with PowerDisk(world.folder) as disk, watch_files(world.folder, disk.hook):
        (world.folder / "limits.py").touch()
        world.watch("edgewater.toml", texts["edgewater.toml"])
        world.watch("f.py", texts["f.py"], "agent")

        texts[saved] += "# changed\n"
        (world.folder / saved).unlink()  # This is how `git pull` replaces a file.
        (world.folder / saved).write_text(texts[saved])
        world.wait("reloading it")

        for number in range(10):
            image = tmp_path_factory.mktemp("cut") / "site"
            disk.cut(image, random.Random(seed + number))
            assert {name: (image / name).read_text() for name in texts} == texts


def test_file_that_cannot_be_synced_is_reported_and_applied(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_descriptor: int) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    path = world.watch("f.py", FUNCTION.format(1), "agent")
    monkeypatch.setattr(os, "fsync", fail)
    path.write_text(FUNCTION.format(2))

    until(lambda: world.files.poll() or world.supervisor.restarted, what="the reload")
    assert "f.py cannot be synced" in world.lines[0]
    assert world.measure(path) == 2
