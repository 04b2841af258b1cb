"""What `edgewater up` takes from a project, and what it says about a settings file that it leaves unused."""

import sys
from pathlib import Path

import pytest

from edgewater.errors import StopError
from edgewater_server.serving.supervisor import Service, Supervisor
from edgewater_server.stack.up_options import UpOptions, apply_project, classify_files, reread_project
from edgewater_server.stack_files.configuration import StackConfig
from tests.support.wait import until

FILE = Path("edgewater.toml")
DATA = Path("edgewater-data")


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    FILE.write_text('[project]\nfiles = ["heat.sql"]\nfunctions = ["boiler.py"]\n')
    FILE.chmod(0o644)
    Path("heat.sql").touch()
    Path("boiler.py").touch()


def test_plain_up_loads_the_lists_and_follows_their_changes() -> None:
    options = classify_files(apply_project(UpOptions()))
    assert (options.config, options.functions, options.jobs) == (FILE, (Path("boiler.py"),), (Path("heat.sql"),))

    FILE.write_text('[project]\nfiles = [\n  "heat.sql",\n  "pump.py",\n]\n')
    with pytest.raises(StopError, match=r"edgewater\.toml:4: pump\.py does not exist"):
        classify_files(reread_project(options))


def test_files_on_the_command_line_replace_the_lists_but_not_the_settings() -> None:
    jobs = (Path("test.py"),)

    assert apply_project(UpOptions(jobs=jobs)) == UpOptions(jobs=jobs, config=FILE)


def test_other_data_folder_gets_nothing_from_the_project() -> None:
    options = UpOptions(directory=Path("scratch"))

    assert apply_project(options) == options


def test_services_do_not_find_a_project_themselves(tmp_path: Path) -> None:
    program = "from edgewater.settings.project import *; print('found:', find_settings_file())"

    with Supervisor(tmp_path / "run") as supervisor:
        supervisor.start(Service("worker", (sys.executable, "-c", program)))
        log = supervisor.log_path("worker")
        until(lambda: "found:" in log.read_text(), what="the child's answer")

    assert "found: None" in log.read_text()


def test_unused_settings_file_is_named_with_reason_and_remedy() -> None:
    def warn(config: Path | None, directory: Path = DATA) -> str:
        return " | ".join(StackConfig(config).unused_files(directory).values())

    Path("other.toml").touch()
    assert warn(FILE) == warn(FILE.absolute(), Path()) == ""
    assert warn(None) == "edgewater.toml is not used yet; restart `edgewater up`"
    assert "scratch is not the project's data folder; to apply it, give --config" in warn(None, Path("scratch"))
    assert "because other.toml is; to apply it" in warn(Path("other.toml"))

    FILE.write_text("")
    assert "it has no [project] table; add the line" in warn(None)

    DATA.mkdir()
    FILE.rename(DATA / FILE)
    assert warn(None).startswith("edgewater-data/edgewater.toml is not used, because it is not in the project's folder")
