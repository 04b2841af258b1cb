"""`agent install` takes along what a function file needs, refuses one that cannot load, and records the opt-in."""

import errno
import os
import sys
import zipfile
from importlib import metadata
from pathlib import Path

import pytest

from edge_agent.install import function_packages, install, launch, paths, service
from edge_agent.install.paths import user_layout
from edgewater.cli.main import main
from tests.support.data.certificates import Authority
from tests.support.data.spooled import open_spool
from tests.support.data.wheels import build_wheel
from tests.support.faults.failing_files import Call, watch_files

SENSOR = "from edgewater import config, every\n{}\n@every(1)\ndef f():\n    return 1\n"


def header(*lines: str) -> str:
    return "".join(f"# {line}\n" for line in ("/// script", *lines, "///"))


CONFIG = header("[tool.edgewater]", "config = { limit = 90 }")


class Device:
    """A home folder. The installed program is a script that runs this Python, because copying it takes seconds."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
        self.folder, self._capsys = folder, capsys
        for name in [name for name in os.environ if name.startswith(("XDG_", "PIP_"))]:
            monkeypatch.delenv(name)
        monkeypatch.setenv("HOME", str(folder / "home"))
        monkeypatch.setenv("PIP_NO_INDEX", "1")
        monkeypatch.setattr(install, "install_version", self._install_version)
        monkeypatch.setattr(service, "systemd_version", lambda: 0)
        monkeypatch.setattr(os, "sync", lambda: None)
        monkeypatch.setattr(os, "umask", lambda _mask: 0)
        monkeypatch.chdir(folder)
        self.layout = user_layout(os.environ, os.getuid())

    @staticmethod
    def _install_version(program, folder: Path, _python: Path) -> None:
        python = folder / program.version / "bin" / "python3"
        for path in (python.parent, python.parents[1] / "lib/python3.11/site-packages/edge_agent/deployments"):
            path.mkdir(parents=True, exist_ok=True)
        python.write_text(f'#!/bin/sh\nexec "{sys.executable}" "$@"\n')
        python.chmod(0o755)

    def write(self, name: str, text: str) -> None:
        (self.folder / name).parent.mkdir(exist_ok=True)
        (self.folder / name).write_text(text)

    def install(self, *words: str, status: int = 0, broker: str = "mqtt://127.0.0.1:1") -> str:
        options = ["--device", "d", "--mqtt", broker] if broker else []
        actual = main(["agent", "install", *words, "--user", "--no-start", *options])
        output = "".join(self._capsys.readouterr())
        assert actual == status, output
        return output

    def started(self) -> list[str]:
        """Return what the launcher adds to the agent's command."""
        layout = self.layout
        command = launch.agent_command(layout.program, layout.run, layout.settings, layout.functions)
        return [word.removeprefix(f"{layout.functions}/") for word in command[command.index("--run-dir") + 2 :]]


@pytest.fixture
def device(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Device:
    return Device(tmp_path, monkeypatch, capsys)


def test_module_beside_the_file_is_named_before_anything_changes(device: Device) -> None:
    device.write("mydriver.py", "ADDRESS = 72\n")
    device.write("sensor.py", CONFIG + SENSOR.format("import mydriver"))
    assert 'include = ["mydriver.py"]' in device.install("sensor.py", status=1)
    assert "nowhere.py does not exist" in device.install("nowhere.py", status=1)
    assert not (device.folder / "home").exists()
    device.install("sensor.py", "--no-check")


def test_file_without_a_header_is_installed_as_in_earlier_releases_but_with_warnings(device: Device) -> None:
    device.write("gpio.py", "# This stands in for the device's own module.\n")
    device.write("sensor.py", SENSOR.format("open('no-such-bus')\nimport gpio"))
    output = device.install("sensor.py", "./sensor.py")
    assert "warning: sensor.py:3 imports gpio.py" in output
    assert "warning: sensor.py cannot load here: FileNotFoundError" in output
    assert "installed;" not in output
    assert device.started() == ["sensor.py"]


def test_included_files_are_installed_but_not_run_and_go_when_no_longer_included(device: Device) -> None:
    device.write("mydriver.py", "ADDRESS = 72\n")
    device.write("data/model.txt", "7")
    body = "import mydriver, pathlib\n(pathlib.Path(__file__).parent / 'data/model.txt').read_text()\nconfig['limit']"
    lines = ("[tool.edgewater]", 'include = ["mydriver.py", "data"]', "config = { limit = 90 }")
    device.write("sensor.py", header(*lines) + SENSOR.format(body))
    for _ in range(2):
        device.install("sensor.py")
    assert device.started() == ["sensor.d/sensor.py"]
    assert (device.layout.functions / "sensor.d" / "data" / "model.txt").read_text() == "7"
    device.write("sensor.py", SENSOR.format(""))
    device.install("sensor.py", "--no-check")
    assert device.started() == os.listdir(device.layout.functions) == ["sensor.py"]


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        ("print('noise')\nimport missing_package", "No module named 'missing_package' (sensor.py:7); name its package"),
        ("import os\nos._exit(7)", "ended with status 7"),
    ],
)
def test_file_that_cannot_load_is_reported_and_replaces_nothing(device: Device, body: str, reason: str) -> None:
    device.write("sensor.py", SENSOR.format(""))
    device.install("sensor.py", "--no-check")
    device.write("sensor.py", CONFIG + SENSOR.format(body))
    output = device.install("sensor.py", status=1)
    assert reason in output
    assert "installed;" not in output
    assert [path.read_text() for path in device.layout.functions.iterdir()] == [SENSOR.format("")]
    device.install("sensor.py", "--no-check")
    assert (device.layout.functions / "sensor.py").read_text() == CONFIG + SENSOR.format(body)


def test_file_loads_with_the_devices_configuration_and_a_module_that_was_copied_by_hand(device: Device) -> None:
    device.install()
    device.layout.settings.write_text(device.layout.settings.read_text() + "function_config = \"key='k'\"\n")
    device.write("lib/__init__.py", "")
    (device.layout.functions / "lib").mkdir()
    (device.layout.functions / "lib" / "__init__.py").touch()
    device.write("sensor.py", SENSOR.format("import lib\nconfig['key']"))
    assert "warning" not in device.install("sensor.py", broker="")
    assert device.started() == ["sensor.py"]


def test_dependencies_come_from_the_system_or_from_wheels(device: Device, monkeypatch: pytest.MonkeyPatch) -> None:
    with zipfile.ZipFile(device.folder / "gauge-2.0-py3-none-any.whl", "w") as wheel:
        wheel.writestr("gauge/__init__.py", "")
        wheel.writestr("gauge-2.0.dist-info/METADATA", "Metadata-Version: 2.1\nName: gauge\nVersion: 2.0\n")
        wheel.writestr("gauge-2.0.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("gauge-2.0.dist-info/RECORD", "")
    monkeypatch.setenv("PIP_FIND_LINKS", str(device.folder))
    device.write("sensor.py", header('dependencies = ["gauge>=3"]', "[tool.edgewater]") + SENSOR.format("import gauge"))
    assert "pip cannot install the packages of sensor.py" in device.install("sensor.py", status=1)
    device.write(
        "sensor.py", header('dependencies = ["gauge>=2", "PyTest", "edgewater>=0"]') + SENSOR.format("import gauge")
    )
    device.install("sensor.py")
    assert sorted(os.listdir(device.layout.functions / "sensor.d")) == ["gauge", "gauge-2.0.dist-info", "sensor.py"]


def test_package_that_depends_on_edgewater_does_not_get_it_from_an_index(
    device: Device, monkeypatch: pytest.MonkeyPatch
) -> None:
    build_wheel(device.folder, "gauge", "2.0", requires=["edgewater"])
    for name, version in {"edgewater": "99", "msgspec": "0.19", "paho_mqtt": "2.1"}.items():
        build_wheel(device.folder, name, version)
    monkeypatch.setenv("PIP_FIND_LINKS", str(device.folder))
    device.write("sensor.py", header('dependencies = ["gauge>=2"]', "[tool.edgewater]") + SENSOR.format("import gauge"))
    device.install("sensor.py")

    (installed,) = (device.layout.functions / "sensor.d").glob("edgewater-*.dist-info")
    assert installed.name == f"edgewater-{metadata.version('edgewater')}.dist-info"


def test_missing_dependency_without_pip_and_an_old_python_are_named(
    device: Device, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(function_packages, "_has_pip", lambda _python: False)
    device.write("sensor.py", header('dependencies = ["pytest>=1", "gauge"]', "[tool.edgewater]") + SENSOR.format(""))
    assert "sensor.py needs gauge, and there is no pip" in device.install("sensor.py", status=1)
    device.write("sensor.py", header('requires-python = ">=3.99"', "[tool.edgewater]") + SENSOR.format(""))
    assert "requires Python >=3.99" in device.install("sensor.py", status=1)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('dependencies = ["pytest>=1"]', "the system's versions are used for pytest>=1"),
        ('dependencies = ["gauge"]', "warning: sensor.py needs gauge"),
        ('name = "sensor"', "the header is ignored"),
    ],
)
def test_file_with_a_header_for_uv_is_installed_as_in_earlier_releases(
    device: Device, monkeypatch: pytest.MonkeyPatch, line: str, message: str
) -> None:
    monkeypatch.setattr(function_packages, "_has_pip", lambda _python: False)
    device.write("sensor.py", header(line) + SENSOR.format("open('no-such-bus')"))
    output = device.install("sensor.py")
    assert message in output
    assert "warning: sensor.py cannot load here: FileNotFoundError" in output
    assert "installed;" not in output
    assert device.started() == os.listdir(device.layout.functions) == ["sensor.py"]


def test_invalid_header_with_the_edgewater_table_is_refused(device: Device) -> None:
    device.write("sensor.py", header("[tool.edgewater]", "includes = []") + SENSOR.format(""))
    assert "'includes' of [tool.edgewater] is unknown" in device.install("sensor.py", status=1)


def test_file_with_a_header_for_uv_gets_missing_packages_and_keeps_them_when_pip_is_gone(
    device: Device, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(function_packages, "_has_pip", lambda _python: True)
    monkeypatch.setattr(function_packages, "_run_pip", lambda *arguments: (arguments[-1] / "gauge.py").touch())
    device.write("sensor.py", header('dependencies = ["gauge"]') + SENSOR.format("import gauge"))
    assert "installed;" in device.install("sensor.py")
    monkeypatch.setattr(function_packages, "_has_pip", lambda _python: False)
    assert "there is no pip" in device.install("sensor.py", status=1)
    assert device.started() == ["sensor.d/sensor.py"]
    assert (device.layout.functions / "sensor.d" / "gauge.py").exists()


def test_launcher_finds_a_complete_file_at_every_moment_of_an_interrupted_and_repeated_installation(
    device: Device,
) -> None:
    functions = device.layout.functions
    device.write("sensor.py", header("[tool.edgewater]", 'include = ["model"]') + SENSOR.format(""))
    device.write("model", "old")
    device.install("sensor.py", "--no-check")
    device.write("model", "new")
    models: list[str] = []

    def start(_call: Call) -> bool:
        (path,) = (functions / name for name in device.started())
        models.append(path.with_name("model").read_text() if path.exists() else "missing")
        return True

    def interrupt(call: Call) -> bool:
        if (call.operation, call.path) == ("rename", str(functions / "sensor.d")):
            raise OSError(errno.EIO, "the power is cut")
        return start(call)

    with watch_files(functions, interrupt):
        device.install("sensor.py", "--no-check", status=1)
    with watch_files(functions, start):
        device.install("sensor.py", "--no-check")
    assert list(dict.fromkeys(models)) == ["old", "new"]
    assert sorted(os.listdir(functions)) == ["sensor.d", "sensor.py"]


def test_opting_out_deletes_releases_and_secrets_once_no_agent_runs(device: Device) -> None:
    spool, stored = open_spool(device.layout.spool), device.layout.spool / "deployments"
    (stored / "releases").mkdir(parents=True)
    (stored / "state.json").write_text("{}")
    assert "secrets are not deleted: an agent still runs" in device.install("--no-accept-deployments")
    spool.close()
    device.install()
    others = set(device.layout.spool.iterdir()) - {stored}
    assert (stored / "state.json").exists()
    device.install("--no-accept-deployments")
    assert set(device.layout.spool.iterdir()) == others


def test_opting_out_stops_the_service_before_deleting_and_starts_it_afterwards(
    device: Device, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = device.layout.spool / "deployments" / "state.json"
    state.parent.mkdir(parents=True)
    state.write_text("{}")
    commands: list[tuple[tuple[str, ...], bool]] = []
    monkeypatch.setattr(paths, "is_systemd_running", lambda: True)
    monkeypatch.setattr(service, "run_system_command", lambda *words: commands.append((words[2:3], state.exists())))
    options = ["--user", "--device", "d", "--mqtt", "mqtt://127.0.0.1:1", "--no-accept-deployments"]
    assert main(["agent", "install", *options]) == 0
    assert (commands[0], commands[-1]) == ((("stop",), True), (("restart",), False))


def test_opt_in_stays_until_it_is_taken_back_and_is_hidden_from_an_older_version(device: Device) -> None:
    identity = Authority().identity(device.folder / "identity", "d")
    device.install("--identity", str(identity), broker="mqtts://127.0.0.1:1")
    settings = device.layout.settings.read_text()
    assert device.started() == []
    device.install("--accept-deployments", broker="")
    device.install(broker="")
    assert device.started() == ["--accept-deployments"]
    assert device.layout.settings.read_text() == settings
    next(device.layout.current.glob("lib/*/*/edge_agent/deployments")).rmdir()
    assert device.started() == []
    device.install("--no-accept-deployments", broker="")
    assert device.started() == []
