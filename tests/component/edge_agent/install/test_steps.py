"""Test installing, bundling and uninstalling the agent, including that the user's settings and unsent rows are kept."""

import os
import re
import shutil
import subprocess
import sys
import zipfile
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from edge_agent.install import bundle as bundle_module
from edge_agent.install import install, open_bundle
from edge_agent.install.bundle import build_bundle
from edge_agent.install.install import render_settings
from edge_agent.install.options import InstallOptions, validate_install_options
from edge_agent.install.paths import InstallLayout, system_layout, user_layout
from edge_agent.install.program_files import (
    THIS_PYTHON,
    ProgramFiles,
    install_version,
    running_program,
    unpacked_program,
    write_wheel,
)
from edge_agent.install.steps import write_file
from edge_agent.install.uninstall import confirm_discard, count_unsent, removal_steps, stop_agent
from edge_agent.install.upgrade import open_upgrade_source
from edge_agent.settings import AgentSettings
from edgewater.cli.dispatch import command_parser
from edgewater.cli.main import main
from edgewater.errors import SettingsError, StopError
from edgewater.settings.loading import load_settings
from tests.support.data.spooled import append_batches, batch, open_spool

PLATFORM = {"armv7l": "armv7"}.get(open_bundle.machine_architecture(), open_bundle.machine_architecture())


@pytest.fixture
def layout(tmp_path: Path) -> InstallLayout:
    """Return the per-user layout in an empty home folder."""
    return user_layout({"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path / "run")}, os.getuid())


@pytest.fixture
def wanted(layout: InstallLayout) -> InstallOptions:
    """Return the minimal installation options."""
    return InstallOptions(device="pump-7", mqtt="mqtt://10.0.0.5", spool=layout.spool, python=Path("/usr/bin/python3"))


def test_dry_run_prints_the_steps_and_changes_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    root = tmp_path / "root"
    options = ["--device", "pump-7", "--mqtt", "mqtts://broker", "--token", "abc", "--root", str(root), "--dry-run"]
    assert main(["agent", "install", *options]) == 0
    output = capsys.readouterr().out.splitlines()
    assert len(output) == 9
    assert all(line.startswith("would ") for line in output)
    assert f"would write the settings, {root}/etc/edgewater/agent.toml" in output
    assert not root.exists()


@pytest.mark.parametrize(
    ("changed", "says"),
    [
        ({"device": "pump 7"}, "device"),
        ({"mqtt": "http://broker"}, "is not mqtt://"),
        ({"token": "abc"}, "write mqtts://"),
        ({"mqtt": "mqtts://b", "identity": Path("/nowhere")}, "has no certificate.pem"),
        ({"mqtt": "mqtts://b", "identity": Path("/nowhere"), "token": "abc"}, "give one of them"),
        ({"spool": Path("spool")}, "not an absolute path"),
        ({"accept_deployments": True}, "needs a certificate"),
    ],
)
def test_invalid_options_are_rejected_before_the_first_step(
    wanted: InstallOptions, layout: InstallLayout, changed: dict[str, object], says: str
) -> None:
    validate_install_options(wanted, layout)
    with pytest.raises(StopError, match=says):
        validate_install_options(replace(wanted, **changed), layout)  # type: ignore[arg-type]  # one wrong field at a time


def test_generated_settings_load_with_flash_intervals_and_special_characters_in_the_url(
    wanted: InstallOptions, layout: InstallLayout, tmp_path: Path
) -> None:
    odd = replace(wanted, mqtt='mqtt://user:p"\\ä@10.0.0.5')
    (tmp_path / "agent.toml").write_text(render_settings(odd, layout))
    found = load_settings(AgentSettings, "agent", file=tmp_path / "agent.toml", environment={})
    assert (found.device, found.mqtt, found.dir) == ("pump-7", odd.mqtt, layout.spool)
    assert (found.flush_interval_s, found.spool_commit_interval_s) == (1, 10)


def test_generated_settings_name_the_defaults_that_apply_once_the_overrides_are_removed(
    wanted: InstallOptions, layout: InstallLayout, tmp_path: Path
) -> None:
    text = render_settings(wanted, layout)
    comments = "\n".join(line for line in text.splitlines() if line.startswith("#"))
    named_defaults = {name: float(value) for name, value in re.findall(r"(\w+) = (\d+(?:\.\d+)?)", comments)}
    assert named_defaults.keys() == {"flush_interval_s", "spool_commit_interval_s"}

    file = tmp_path / "agent.toml"
    file.write_text(text)
    installed = load_settings(AgentSettings, "agent", file=file, environment={})
    assert f"the last {installed.flush_interval_s + installed.spool_commit_interval_s:g} s of rows" in comments

    file.write_text("\n".join(line for line in text.splitlines() if not line.startswith(tuple(named_defaults))))
    without_overrides = load_settings(AgentSettings, "agent", file=file, environment={})
    assert {name: getattr(without_overrides, name) for name in named_defaults} == named_defaults


@pytest.mark.parametrize(("flags", "expected"), [([], False), (["--no-rollback"], True)])
def test_upgrade_accepts_no_rollback_and_its_former_name(flags: list[str], expected: bool) -> None:
    assert command_parser("agent").parse_args(["upgrade", *flags]).no_rollback is expected


def test_reinstall_keeps_matching_settings_and_backs_up_different_ones(
    wanted: InstallOptions, layout: InstallLayout
) -> None:
    install._write_settings(wanted, layout, None)
    edited = layout.settings.read_text() + "batch_rows = 7\n"
    layout.settings.write_text(edited)
    install._write_settings(wanted, layout, None)
    assert layout.settings.read_text() == edited
    install._write_settings(replace(wanted, mqtt="mqtt://other"), layout, None)
    assert "mqtt://other" in layout.settings.read_text()
    assert layout.settings.with_name("agent.toml.before").read_text() == edited


@pytest.mark.parametrize(("old_value", "new_value"), [("10", 10), ("0.5", 0.5), ("-1", 1), ("ten", 1)])
def test_replaced_settings_keep_a_valid_flush_interval(wanted, layout, old_value, new_value):
    layout.settings.parent.mkdir(parents=True, exist_ok=True)
    layout.settings.write_text(f'[agent]\nmqtt = "mqtt://former"\nflush_interval_s = {old_value}\n')
    install._write_settings(wanted, layout, None)
    found = load_settings(AgentSettings, "agent", file=layout.settings, environment={})
    assert (found.mqtt, found.flush_interval_s) == (wanted.mqtt, new_value)


def test_installation_interrupted_after_any_step_is_completed_by_the_next_run(
    wanted: InstallOptions, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:

    def placed(program: ProgramFiles, folder: Path, _python: Path) -> None:
        (folder / program.version / "bin").mkdir(parents=True, exist_ok=True)

    monkeypatch.setattr(install, install_version.__name__, placed)
    found = []
    for cut in range(6):
        home = tmp_path / f"home-{cut}"
        home.mkdir()
        layout = user_layout({"HOME": str(home), "XDG_RUNTIME_DIR": str(home)}, os.getuid())
        mine = replace(wanted, spool=layout.spool, start=False)
        for count in (cut, None):
            for step in list(install.install_steps(mine, layout, running_program()))[:count]:
                step.act()
        found.append(
            {
                str(path.relative_to(home)): path.read_text().replace(str(home), "~") if path.is_file() else ""
                for path in home.rglob("*")
                if not path.is_symlink()
            }
        )
    assert len(found[0]) > 10
    assert all(files == found[0] for files in found)


def test_uninstall_needs_a_stopped_agent_and_confirmation_to_delete_unsent_rows(tmp_path: Path) -> None:
    spool = open_spool(tmp_path)
    append_batches(spool, batch(rows=3), batch(rows=4))
    with pytest.raises(StopError, match="still runs"):
        stop_agent(user_layout({"HOME": str(tmp_path)}, 0), tmp_path)
    spool.close()
    assert count_unsent(tmp_path) == (2, 7)
    with pytest.raises(StopError, match="7 rows in 2 batches"):
        confirm_discard(2, 7, terminal=False)
    with pytest.raises(StopError, match="nothing was removed"):
        confirm_discard(2, 7, terminal=True, answer=lambda _question: "y")
    confirm_discard(2, 7, terminal=True, answer=lambda _question: "yes")


@pytest.fixture(scope="module")
def bundle(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build a bundle for this platform and Python version."""
    return build_bundle(running_program(), PLATFORM, (THIS_PYTHON,), tmp_path_factory.mktemp("bundle"))


class TestProgram:
    def test_unpacked_bundle_has_the_files_of_the_running_program(self, bundle: Path, tmp_path: Path) -> None:
        unpacked = tmp_path / "unpacked"
        unpacked.mkdir()
        open_bundle.unpack_bundle(bundle, unpacked, THIS_PYTHON)
        for part in ("edgewater", "msgspec", "paho-mqtt"):
            ours = {name: path.read_bytes() for name, path in running_program().files(part) if "RECORD" not in name}
            theirs = {name: path.read_bytes() for name, path in unpacked_program(unpacked).files(part)}
            assert ours.items() <= theirs.items()
            assert len(ours) > 5

    def test_bundle_keeps_same_named_wheels_of_different_pythons_apart(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:

        name = write_wheel(running_program(), "paho-mqtt", tmp_path).name

        def download(wheel: Path, _python: str, folder: Path, *_: object) -> None:
            shutil.copy(wheel, folder)
            with zipfile.ZipFile(folder / name, "w") as paho:
                paho.writestr("paho/__init__.py", "other = True")

        monkeypatch.setattr("edge_agent.install.bundle._download_wheels", download)
        made = build_bundle(running_program(), PLATFORM, (THIS_PYTHON, "3.99"), tmp_path)
        for python, other in ((THIS_PYTHON, False), ("3.99", True)):
            (tmp_path / python).mkdir()
            open_bundle.unpack_bundle(made, tmp_path / python, python)
            assert ("other" in (tmp_path / python / "paho" / "__init__.py").read_text()) == other

    @pytest.mark.parametrize(("platform", "named"), [("armv7", True), ("aarch64", False)])
    def test_missing_wheel_error_explains_the_build_only_for_armv7(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, platform: str, named: bool
    ) -> None:
        output = subprocess.CompletedProcess((), 1, "", "ERROR: No matching distribution found for msgspec")
        monkeypatch.setattr(bundle_module.subprocess, "run", lambda *_, **__: output)
        with pytest.raises(StopError, match="PIP_EXTRA_INDEX_URL") as caught:
            build_bundle(running_program(), platform, ("3.99",), tmp_path)
        assert ("pip wheel msgspec" in str(caught.value)) is named
        assert ("--platform armv7 --python 3.99" in str(caught.value)) is named

    @pytest.mark.parametrize(
        ("kernel", "advice"),
        [
            *((kernel, "--platform armv7 --python 3.11`") for kernel in ("armv7l", "armv8l", "aarch64")),
            *((kernel, "with pip") for kernel in ("armv6l", "x86_64")),
        ],
    )
    def test_64_bit_bundle_on_a_32_bit_system_suggests_a_command_that_exists(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kernel: str, advice: str
    ) -> None:
        with zipfile.ZipFile(tmp_path / "agent.pyz", "w") as file:
            file.writestr(open_bundle.MANIFEST_NAME, '{"machine": "aarch64"}')
        monkeypatch.setattr(os, "uname", lambda: os.uname_result(("Linux", "pi", "", "", kernel)))
        monkeypatch.setattr(open_bundle, "struct", SimpleNamespace(calcsize=lambda _: 4))
        with pytest.raises(open_bundle.BundleError, match=advice):
            open_bundle.unpack_bundle(tmp_path / "agent.pyz", tmp_path, "3.11")

    def test_damaged_bundle_or_one_for_another_python_is_rejected(self, bundle: Path, tmp_path: Path) -> None:
        with pytest.raises(open_bundle.BundleError, match=r"for Python 3\.\d+, and this is 2\.7"):
            open_bundle.unpack_bundle(bundle, tmp_path, "2.7")
        data = bytearray(bundle.read_bytes())
        data[len(data) // 2] ^= 0xFF
        bundle = tmp_path / "damaged.pyz"
        bundle.write_bytes(data)
        with pytest.raises(open_bundle.BundleError, match="copy it again"):
            open_bundle.unpack_bundle(bundle, tmp_path, THIS_PYTHON)
        with pytest.raises(StopError, match="copy it again"), open_upgrade_source(str(bundle), tmp_path):
            pass

    def test_program_without_its_dependencies_is_rejected(self, tmp_path: Path) -> None:
        with pytest.raises(StopError, match="msgspec, paho-mqtt missing"):
            ProgramFiles([part for part in running_program()._distributions.values() if part.name == "edgewater"])

    def test_installing_for_another_python_version_is_rejected(self, tmp_path: Path) -> None:
        python = tmp_path / "python3"
        python.write_text("#!/bin/sh\necho 3.99\n")
        python.chmod(0o755)
        with pytest.raises(StopError, match=r"is Python 3\.99"):
            install_version(running_program(), tmp_path / "opt", python)


def test_doctor_without_an_installation_suggests_install(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    assert main(["agent", "doctor", "--root", str(tmp_path)]) == 1
    assert "edgewater agent install" in capsys.readouterr().err


def test_uninstall_removes_a_spool_outside_the_state_folder(tmp_path: Path) -> None:
    layout = user_layout({"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path / "run")}, os.getuid())
    spool = open_spool(tmp_path / "elsewhere")
    append_batches(spool, batch())
    spool.close()
    write_file(tmp_path / "elsewhere" / "deployments" / "state.json", "{}", 0o600)
    for step in removal_steps(layout, tmp_path / "elsewhere", keep_data=False):
        if "spool" in step.says:
            step.act()
    assert list((tmp_path / "elsewhere").iterdir()) == []


@pytest.mark.parametrize(("home", "is_the_agents"), [("/var/lib/edgewater", True), ("/srv/edgewater", False)])
def test_user_of_a_server_gets_a_warning_at_install_and_stays_at_uninstall(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], home: str, is_the_agents: bool
) -> None:
    layout = system_layout(tmp_path)
    write_file(tmp_path / "etc" / "passwd", f"edgewater:x:999:999::{home}:/bin/sh\n", 0o644)
    options = InstallOptions(device="pump-7", mqtt="mqtt://127.0.0.1", spool=layout.spool, python=Path(sys.executable))
    next(install.install_steps(options, layout, running_program())).act()
    assert (f"can read its files in {home}" in capsys.readouterr().out) is not is_the_agents
    steps = [step.says for step in removal_steps(layout, tmp_path / "spool", keep_data=False)]
    assert ("remove the user edgewater" in steps) is is_the_agents


def test_program_is_synced_before_it_is_renamed_into_place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a power cut after an upgrade could leave empty files in place of the agent."""
    order: list[str] = []
    rename = Path.rename
    monkeypatch.setattr(os, "sync", lambda: order.append("sync"))
    monkeypatch.setattr(Path, "rename", lambda path, to: (order.append("rename"), rename(path, to))[1])
    install_version(running_program(), tmp_path / "opt", Path(sys.executable))
    assert order[-2:] == ["sync", "rename"]


def test_write_file_replaces_a_leftover_temporary_file(tmp_path: Path) -> None:
    (tmp_path / ".agent.toml.new").write_text("dev")
    write_file(tmp_path / "agent.toml", "device = 'pump'", 0o600)
    assert [(path.name, path.read_text()) for path in tmp_path.iterdir()] == [("agent.toml", "device = 'pump'")]


def test_upgrades_need_deployments_and_each_install_discards_downloaded_agents(
    wanted: InstallOptions, layout: InstallLayout, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def install_with(**choices: bool) -> str | None:
        for step in install._upgrades_steps(replace(wanted, **choices), layout):
            step.act()
        return layout.upgrades_marker.read_text() if layout.upgrades_marker.exists() else None

    with pytest.raises(SettingsError, match="needs --accept-deployments"):
        validate_install_options(replace(wanted, accept_upgrades=True), layout)
    write_file(layout.deployments_marker, "", 0o644)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    validate_install_options(replace(wanted, accept_upgrades=True), layout)
    assert "warning: this device will take no upgrades" in capsys.readouterr().out
    assert install_with(accept_deployments=True) is None
    for choice in ("accept_upgrades", "accept_deployments"):
        markers = {install_with(accept_upgrades=True), install_with()}
        assert len(markers - {None}) == 2
        assert install_with(**{choice: False}) is None
