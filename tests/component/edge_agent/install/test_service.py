"""Test what a system-wide `agent install` writes, that later installations keep it, and that a server is spared."""

import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from edge_agent.install import hardware, install, launch
from edge_agent.install.options import read_installed_settings
from edge_agent.install.paths import InstallLayout, system_layout
from edge_agent.install.program_files import ProgramFiles
from edge_agent.install.steps import FileOwner, write_file
from edgewater.cli.main import main
from tests.support.required import requires

Install = Callable[..., int]
ONCE = ("--once", "--send-interval-s", "600")
SERVER_COMMAND = '#!/bin/sh -ae\nexec runuser -u edgewater -- /srv/edgewater/.venv/bin/edgewater "$@"\n'


@pytest.fixture
def layout(tmp_path: Path) -> InstallLayout:
    """Return a system that has some of the groups for hardware."""
    write_file(tmp_path / "etc" / "passwd", "edgewater:x:999:999::/var/lib/edgewater:/bin/sh\n", 0o644)
    write_file(tmp_path / "etc" / "group", "disk:x:6:\ndialout:x:20:\ni2c:x:998:\naudio:x:29:\ninput:x:102:\n", 0o644)
    return system_layout(tmp_path)


@pytest.fixture
def run_install(layout: InstallLayout, monkeypatch: pytest.MonkeyPatch) -> Install:
    """Install an agent without its program files, and return the function that installs it again."""

    def place_version(program: ProgramFiles, folder: Path, _python: Path) -> None:
        (folder / program.version / "bin").mkdir(parents=True, exist_ok=True)

    def run(*options: str) -> int:
        return main(["agent", "install", "--root", str(layout.root), *options])

    requires("root")
    monkeypatch.setattr(install, "install_version", place_version)
    assert run("--device", "pump-7", "--mqtt", "mqtt://127.0.0.1:9") == 0
    return run


def read_lines(layout: InstallLayout, unit: Path) -> list[str]:
    return layout.resolve(unit).read_text().splitlines()


def list_enabled_units(layout: InstallLayout) -> list[str]:
    units = layout.resolve(layout.unit.parent)
    return [str(link.relative_to(units)) for link in units.glob("*.wants/*")]


def starts_once(layout: InstallLayout) -> bool:
    paths = (layout.program, layout.run, layout.settings, layout.functions)
    return "--once" in launch.agent_command(*map(layout.resolve, paths))


def test_hardware_names_only_existing_groups_and_stays_until_it_is_taken_back(
    layout: InstallLayout, run_install: Install
) -> None:
    closed = read_lines(layout, layout.unit)

    assert run_install("--hardware") == run_install() == 0
    opened = read_lines(layout, layout.unit)
    assert set(opened) - set(closed) == {
        "SupplementaryGroups=i2c dialout",
        "RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK AF_CAN AF_BLUETOOTH",
    }
    assert {"PrivateDevices=yes", "ProtectKernelTunables=yes"} <= set(closed) - set(opened)

    assert run_install("--no-hardware") == 0
    assert read_lines(layout, layout.unit) == closed


def test_microphones_and_scanners_are_granted_by_name_until_they_are_taken_back(
    layout: InstallLayout, run_install: Install
) -> None:
    closed = read_lines(layout, layout.unit)

    assert run_install("--microphones") == run_install() == 0
    opened = read_lines(layout, layout.unit)
    assert set(opened) - set(closed) == {"SupplementaryGroups=audio"}
    assert "PrivateDevices=yes" not in opened
    assert "ProtectKernelTunables=yes" in opened

    assert run_install("--hardware", "--barcode-scanners", "--no-microphones") == 0
    assert "SupplementaryGroups=i2c dialout input" in read_lines(layout, layout.unit)

    assert run_install("--no-hardware") == 0
    assert read_lines(layout, layout.unit) == closed

    layout.resolve(Path("/etc/group")).write_text("")
    assert run_install("--microphones") == 1


def test_once_enables_a_timer_in_place_of_the_service_until_it_is_taken_back(
    layout: InstallLayout, run_install: Install
) -> None:
    continuous = read_lines(layout, layout.unit)

    assert run_install(*ONCE) == run_install("--send-interval-s", "900") == 0
    assert list_enabled_units(layout) == ["timers.target.wants/edgewater-agent.timer"]
    assert "OnUnitActiveSec=900" in read_lines(layout, layout.timer)
    assert "Restart=always" not in read_lines(layout, layout.unit)
    assert (starts_once(layout), read_installed_settings(layout).drain_timeout_s) == (True, 30)

    assert run_install("--no-once") == 0
    assert list_enabled_units(layout) == ["multi-user.target.wants/edgewater-agent.service"]
    assert not layout.resolve(layout.timer).exists()
    assert read_lines(layout, layout.unit) == continuous
    assert (starts_once(layout), read_installed_settings(layout).drain_timeout_s) == (False, 10)


def test_uninstall_removes_the_timer(layout: InstallLayout, run_install: Install) -> None:
    assert run_install(*ONCE) == 0

    assert main(["agent", "uninstall", "--root", str(layout.root), "--keep-data"]) == 0
    assert list(layout.resolve(layout.unit.parent).rglob("edgewater*")) == []


@pytest.mark.parametrize("unit", ["edgewater.service", "edgewater@.service"])
def test_first_installation_on_a_server_is_refused_before_the_token_is_used(layout, unit, monkeypatch, capsys):
    requests = []
    monkeypatch.setattr(install, "request_with_token", lambda *arguments: requests.append(arguments))
    write_file(layout.resolve(layout.unit.with_name(unit)), "[Service]\n", 0o644)
    write_file(layout.resolve(layout.command), SERVER_COMMAND, 0o755)
    paths = set(layout.root.rglob("*"))

    options = ("--device", "pump-7", "--mqtt", "mqtts://127.0.0.1:9", "--token", "abc")
    assert main(["agent", "install", "--root", str(layout.root), *options]) == 1

    assert f"is a server, because it has {layout.root}/etc/systemd/system/{unit}" in capsys.readouterr().err
    assert requests == []
    assert set(layout.root.rglob("*")) == paths
    assert layout.resolve(layout.command).read_text() == SERVER_COMMAND


def test_agent_on_a_server_is_reinstalled_and_removed_without_the_servers_command_or_user(layout, run_install):
    write_file(layout.resolve(layout.unit.with_name("edgewater.service")), "[Service]\n", 0o644)
    write_file(layout.resolve(layout.command), SERVER_COMMAND, 0o755)

    assert run_install("--hardware") == 0
    assert layout.has_hardware
    assert main(["agent", "uninstall", "--root", str(layout.root)]) == 0

    assert not layout.installed
    assert layout.resolve(layout.command).read_text() == SERVER_COMMAND
    assert "edgewater:" in layout.resolve(Path("/etc/passwd")).read_text()


@pytest.mark.parametrize(
    ("script", "stays"),
    [
        (None, False),
        ("#!/bin/sh\nexec '/opt/edgewater/current/bin/python3' -m edge_agent.cli \"$@\"\n", False),
        ("#!/usr/bin/python3\nfrom edgewater.cli.main import main\n", True),
    ],
    ids=["this release", "release 0.1", "pip"],
)
def test_uninstall_removes_only_a_command_that_install_wrote(layout, run_install, script, stays):
    command = layout.resolve(layout.command)
    assert command.exists()
    if script is not None:
        command.write_text(script)

    assert main(["agent", "uninstall", "--root", str(layout.root), "--keep-data"]) == 0
    assert command.exists() is stays


def test_once_needs_an_interval_and_excludes_deployments(
    layout: InstallLayout, run_install: Install, capsys: pytest.CaptureFixture[str]
) -> None:
    def reject(*options: str) -> str:
        assert run_install(*options) != 0
        return capsys.readouterr().err

    assert "add --send-interval-s" in reject("--once")
    assert "leave out --accept-deployments" in reject(*ONCE, "--accept-deployments")
    layout.resolve(layout.deployments_marker).touch()
    assert "add --no-accept-deployments" in reject(*ONCE)
    assert not layout.runs_once

    assert run_install(*ONCE, "--no-accept-deployments") == 0
    assert "add --no-once" in reject("--accept-deployments")


@pytest.mark.parametrize(
    ("error", "is_advised"),
    [
        ("PermissionError: [Errno 13] Permission denied: '/dev/gpiomem'", True),
        ("FileNotFoundError: [Errno 2] No such file or directory: '/dev/i2c-1'", True),
        ("FileNotFoundError: [Errno 2] No such file or directory", True),
        ("OSError: [Errno 97] Address family not supported by protocol", True),
        ("OSError: [Errno 30] Read-only file system: '/sys/class/pwm/pwmchip0/export'", True),
        ("BadPinFactory: Unable to load any default pin factory!", True),
        ("error: 'can not open gpiochip'", True),
        ("FileNotFoundError: [Errno 2] No such file or directory: 'model.npz'", False),
        ("ModuleNotFoundError: No module named 'gpiozero'", False),
    ],
)
def test_error_names_the_option_only_in_a_service_without_hardware(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: str, is_advised: bool
) -> None:
    layout = replace(system_layout(), unit=tmp_path / "unit", settings=tmp_path / "agent.toml")
    monkeypatch.setattr(hardware, "system_layout", lambda: layout)
    monkeypatch.setattr(hardware, "look_up_user", lambda *_: FileOwner(os.geteuid(), 0))
    assert hardware.explain_hardware_error(error) == ""

    layout.unit.touch()
    assert ("install --hardware" in hardware.explain_hardware_error(error)) is is_advised

    layout.hardware_marker.touch()
    assert "install --hardware" not in hardware.explain_hardware_error(error)

    assert "--barcode-scanners" in hardware.explain_hardware_error("Permission denied: '/dev/input/event0'")
    assert "--microphones" in hardware.explain_hardware_error("PortAudioError: Error querying device -1")
