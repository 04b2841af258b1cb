"""The commands `deploy`, `deployments`, `config` and `secrets`, against a controller that plays back its states."""

import io
import json
import sys
import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from edgewater.cli.login_folder import get_login_folder
from edgewater.cli.main import main
from edgewater.errors import RetryError
from edgewater_server.cli import rollout_progress
from edgewater_server.fleet.controller import client
from edgewater_server.fleet.controller.api_types import (
    ChangeResult,
    ConfigValue,
    Counters,
    DeploymentStatus,
    DeviceDeployment,
    RevisionInfo,
    RolloutStatus,
    StageStatus,
    Target,
    TargetDevice,
)
from edgewater_server.fleet.releases.resolver import WheelResolver
from tests.support.data.wheels import build_wheel

HOSTILE = "KeyError\x1b[2J\x9b\u202e\nforged"
PLATFORM = {"machine": "aarch64", "python": "3.11", "libc": "glibc", "libc_version": "2.36"}
PASSED = StageStatus(devices=1, passed=1, failed=0, started_at=0, ended_at=12)
OPEN = replace(PASSED, passed=0, ended_at=None)


def make_status(state: str, device_state: str, *stages: StageStatus, **rollout) -> DeploymentStatus:
    detail = HOSTILE if device_state in ("failed", "blocked") else ""
    pump = DeviceDeployment(device="pump-7", deployment="boiler", desired=4, reported=4, state=device_state)
    return DeploymentStatus(
        name="boiler",
        revision=3,
        targets=[],
        rollout=RolloutStatus(**{"revision": 4, "state": state, "stages": list(stages), "stage_count": 1, **rollout}),
        states={device_state: 1, "offline": 1},
        devices=[
            replace(pump, detail=detail, stage=1, after=Counters(20, 0, 118)),
            replace(pump, device="pump-19", reported=3, state="offline", last_seen_at=time.time() - 23.01 * 86_400),
        ],
    )


class FakeController:
    identity = Path("identities/local")

    def __init__(self) -> None:
        self.statuses: list = [make_status("complete", "running", PASSED)]
        self.devices = [
            TargetDevice(device="pump-7", online=True, accepts=True, platform=PLATFORM),
            TargetDevice(device="pump-19", online=False, accepts=True, platform=PLATFORM),
        ]
        self.targets: list[Target] = []
        self.files: dict = {}
        self.requests: list = []
        self.changed = True
        self.warnings: list[str] = []

    def get_deployment(self, name, revision=None):
        status = self.statuses.pop(0) if self.statuses[1:] else self.statuses[0]
        if isinstance(status, BaseException):
            raise status
        return status

    def list_deployments(self):
        return [replace(make_status("paused", "failed", OPEN, reason=HOSTILE), targets=self.targets)]

    def list_targets(self, name, to=None):
        return self.devices

    def find_missing_files(self, digests):
        return sorted(set(digests) - set(self.files))

    def upload_file(self, digest, content):
        self.files[digest] = content

    def read_manifest(self, release):
        return self.files[release]

    def deploy(self, name, request):
        self.targets.append(Target(request.to, request.release))
        return self.configure(name, request)

    def configure(self, name, request):
        self.requests.append(request)
        return ChangeResult(revision=4, changed=self.changed, devices=self.devices, warnings=self.warnings)

    def roll_back(self, name, revision):
        return replace(self.configure(name, revision), devices=[])

    remove = configure

    def get_history(self, name):
        return [RevisionInfo(revision=4, at=0, user="anna", change="version 07aa", state="superseded", reason=HOSTILE)]

    def get_config(self, name):
        return [ConfigValue(key="limit", to="all", value="85"), ConfigValue(key="api_key", to="pump-7", secret=True)]


@pytest.fixture
def controller(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeController:
    fake = FakeController()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(client, "find_controller", lambda directory: fake)
    monkeypatch.setattr(rollout_progress, "_POLL_MIN_S", 0)
    monkeypatch.setattr(rollout_progress, "_POLL_MAX_S", 0)
    Path("boiler.py").write_text("x = 1\n")
    return fake


@pytest.fixture
def run(controller: FakeController, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch):
    def run(line: str, *words: str, status: int = 0, stdin: bytes = b"") -> str:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        result = main([*line.split(), *words])
        output = "".join(capsys.readouterr())
        assert result == status, output
        assert output.replace("\n", "").isprintable()
        assert "\nforged" not in output
        return output

    return run


def test_deploy_follows_the_stages_across_a_restart_of_the_controller(run, controller: FakeController) -> None:
    controller.statuses[:0] = [make_status("running", "trial", OPEN), RetryError("away"), RetryError("away")]
    flags = "--allow-silent --allow-changed-values"
    first, size, *rest = run(f"deploy boiler.py --to site=north --trial 1h {flags}").splitlines()
    [request] = controller.requests
    assert (request.to, request.trial_s, request.allow_silent, request.now) == ("site=north", 3600, True, False)
    assert request.allow_changed_values
    assert first == f"boiler revision 4, version {request.release[:16]}: 2 devices, 1 offline (pump-19)"
    assert size == f"at most {len(controller.files[request.release]) + 6} B to download per device"
    assert rest == [
        "away; trying again",
        "stage 1/1  pump-7  passed in 12 s: 118 rows, 0 errors",
        "complete; to be updated on return: pump-19",
    ]


@pytest.mark.parametrize(
    ("statuses", "exit_status", "text"),
    [
        ([make_status("rolled back", "failed", reason=HOSTILE, rolled_back_to=3)], 1, "rolled back to revision 3: Key"),
        ([make_status("rolled back", "running", failure=f"pump-7: {HOSTILE}")], 1, "pump-7: KeyError"),
        ([make_status("paused", "blocked", OPEN, reason=HOSTILE)], 1, "`edgewater deployments resume boiler`"),
        (
            [make_status("complete", "updating"), make_status("complete", "failed")],
            1,
            "finished; not running it: pump-7",
        ),
        ([make_status("complete", "unknown revision")], 1, "finished; not running it: pump-7"),
        ([make_status("complete", "updating"), make_status("complete", "running")], 0, "complete; to be updated"),
        ([KeyboardInterrupt()], 130, "detached; the rollout goes on"),
    ],
)
def test_exit_status_tells_the_outcome(run, controller: FakeController, statuses, exit_status: int, text: str) -> None:
    controller.statuses = statuses
    assert text in run("deploy boiler.py --to all", status=exit_status)


def test_unchanged_deployment_does_not_report_an_earlier_rollback_as_its_own(run, controller: FakeController) -> None:
    controller.changed = False
    controller.statuses = [make_status("rolled back", "running", PASSED, revision=5)]
    output = run("deploy boiler.py --to all")
    assert "revision 4 (unchanged)" in output
    assert "rolled back" not in output


def test_deploy_does_not_wait_forever_for_devices_or_the_controller(run, controller, monkeypatch) -> None:
    monkeypatch.setattr(rollout_progress, "_UNREACHABLE_MAX_S", 0)
    controller.statuses = [RetryError("away")]
    assert "The rollout is stored" in run("deploy boiler.py --to all", status=1)
    del controller.devices[0]
    assert "no device is connected" in run("deploy boiler.py --to all")
    controller.devices.clear()
    assert "check the targets" in run("deploy boiler.py --to typo")


@pytest.mark.parametrize(
    ("names", "reason"),
    [
        ([], "no device matches"),
        (["old"], "no agent that accepts deployments on old; check"),
        (["well"], "--once takes no deployments, so install the file on it"),
    ],
)
def test_targets_that_reach_no_device_are_explained(run, controller: FakeController, names, reason: str) -> None:
    controller.devices = [TargetDevice(device=name, online=False, accepts=False) for name in names]
    Path("probed.py").write_text('# /// script\n# dependencies = ["probe"]\n# ///\n')
    assert reason in run("deploy probed.py --to typo", status=1)
    assert controller.requests == []
    assert reason in run("deploy boiler.py --to typo")
    for line in ("config set boilr limit=85", "deployments remove boilr --from typo"):
        assert "no device has changed: none of the targets has boilr" in run(line)


def test_missing_module_on_a_device_points_to_the_header(run, controller: FakeController) -> None:
    controller.statuses = [make_status("rolled back", "running", failure="pump-7: ModuleNotFoundError: numpy")]
    assert "under `dependencies`" in run("deploy boiler.py --to all", status=1)
    controller.statuses = [make_status("rolled back", "running", failure="pump-7: KeyError: 'temp'")]
    assert "under `dependencies`" not in run("deploy boiler.py --to all", status=1)


def test_terminal_gets_a_progress_line_without_the_controls_of_a_device(controller, capsys, monkeypatch) -> None:
    downloading = make_status("running", "updating", OPEN)
    downloading.devices[0] = replace(downloading.devices[0], detail=HOSTILE)
    controller.statuses.insert(0, downloading)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert main(["deploy", "boiler.py", "--to", "all"]) == 0
    shown = capsys.readouterr().out.split("\r\x1b[K")
    assert shown[1].startswith(r"stage 1/1  pump-7: updating, KeyError\x1b[2J")
    assert shown[1].isprintable()


def test_dry_run_lists_devices_and_uploads_nothing(run, controller: FakeController) -> None:
    controller.devices.append(TargetDevice(device="old", online=False, accepts=False))
    output = run("deploy boiler.py --to all --dry-run")
    assert (controller.files, controller.requests[0].dry_run) == ({}, True)
    rows = [line.split() for line in output.splitlines()]
    assert rows[2][:3] == ["pump-7", "online", "aarch64/3.11"]
    assert rows[4] == ["old", "not", "accepting", "deployments", "-", "-"]


def test_first_deployment_needs_targets_and_an_ignored_header_is_reported(run) -> None:
    Path("boiler.py").write_text("# /// script\n# dependencies = []\n")
    output = run("deploy boiler.py", status=1)
    assert "add --to" in output
    assert "warning: boiler.py:1: this script header is ignored" in output


def test_pins_are_those_of_the_targeted_devices_until_an_upgrade(run, controller, tmp_path, monkeypatch) -> None:
    versions = iter(["1.0", "2.0"])
    monkeypatch.setattr(WheelResolver, "fetch_wheels", lambda *_: [build_wheel(tmp_path, "probe", next(versions))])
    Path("boiler.py").write_text('# /// script\n# dependencies = ["probe"]\n# ///\n')
    lines = run("deploy boiler.py --to all").splitlines()
    assert {"fetching the wheels for aarch64/3.11", "built for aarch64/3.11: probe 1.0"} <= set(lines)
    assert "probe 2.0" in run("deploy boiler.py --to pump-19 --upgrade")
    controller.devices = [replace(controller.devices[0], release=controller.targets[0].release)]
    assert "probe 1.0" in run("deploy boiler.py --to pump-7")


def test_explicit_directory_never_falls_back_to_the_login(run, controller: FakeController) -> None:
    controller.identity = get_login_folder()
    assert "no controller runs in typo" in run("deployments list --dir typo", status=1)


def test_login_without_a_valid_token_says_how_to_get_one(run, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    assert "edgewater enroll user:NAME" in run("login", status=1)
    assert "hunter" not in run("login 127.0.0.1:1#hunter2", status=1)


@pytest.mark.parametrize("command", ["list", "status boiler", "history boiler"])
def test_text_from_devices_is_escaped_in_tables_and_kept_in_json(run, controller, command: str) -> None:
    controller.statuses = [make_status("paused", "failed", OPEN, reason=HOSTILE)]
    assert r"KeyError\x1b[2J" in run(f"deployments {command}")
    result = json.loads(run(f"deployments {command} --json"))
    assert result.get("rollout", result)["reason"] == HOSTILE


def test_status_lists_exceptions_and_counts_the_devices_that_are_alike(run, controller: FakeController) -> None:
    [status] = controller.statuses
    status.devices.extend(replace(status.devices[0], device=f"other-{number}") for number in range(19))
    assert [" ".join(line.split()) for line in run("deployments status boiler").splitlines()[2:]] == [
        "pump-19 4 3 offline for 23 d 0 h",
        "20 devices 4 4 running",
    ]


def test_rollback_and_removal_wait_for_the_devices(run, controller: FakeController) -> None:
    for line in ("deployments rollback boiler.py 2", "deployments remove boiler --from pump-7"):
        controller.statuses = [make_status("complete", "removing"), make_status("complete", "blocked")]
        assert "pump-7: blocked" in run(line, status=1)
    assert controller.requests == [2, "pump-7"]


def test_config_values_are_json_or_else_text(run, controller: FakeController) -> None:
    run(f'config set boiler a=85 b=true c=[1,"x"] d=007 e=x=y f="1" g= h={10**20} --to site=north')
    expected = {"a": 85, "b": True, "c": [1, "x"], "d": "007", "e": "x=y", "f": "1", "g": "", "h": str(10**20)}
    assert (controller.requests[0].values, controller.requests[0].to) == (expected, "site=north")
    assert "cannot be used as JSON" in run("config set boiler a=[1,", status=1)
    assert "is not KEY=VALUE" in run("config set boiler limit", status=1)
    assert "is not KEY=VALUE in UTF-8" in run("config set boiler a=\udcff", status=1)
    assert run("config list boiler").split() == ["KEY", "TO", "VALUE", "limit", "all", '"85"']


def test_warnings_about_a_change_are_printed(run, controller: FakeController) -> None:
    controller.warnings = [HOSTILE]
    assert r"edgewater: warning: KeyError\x1b[2J" in run("config set boiler limt=85")


def test_secret_comes_from_standard_input_and_is_never_printed(run, controller: FakeController) -> None:
    assert "hunter" not in run("secrets set boiler api_key", stdin=b" hunter\n2\r\n")
    assert "hunter" not in run("secrets set boiler api_key=hunter2", status=1)
    for content, message in ((b"\n", "empty"), (b"\xff", "not UTF-8"), (b"x" * 40_000, "more than 32768")):
        assert message in run("secrets set boiler api_key", status=1, stdin=content)
    run("secrets unset boiler api_key")
    assert [(request.secrets, request.unset) for request in controller.requests] == [
        ({"api_key": " hunter\n2"}, []),
        ({}, ["api_key"]),
    ]
    assert run("secrets list boiler").split() == ["KEY", "TO", "api_key", "pump-7"]


@pytest.mark.parametrize("line", ["deploy f.py --trial 5", "deploy f.py --trial 1h --now", "deployments remove boiler"])
def test_invalid_command_line_exits_with_status_2(controller: FakeController, line: str) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(line.split())


def deploy_with_defaults(run, defaults: str, to: str = "all") -> str:
    Path("boiler.py").write_text(f"# /// script\n# [tool.edgewater]\n# config = {{ {defaults} }}\n# ///\n")
    return run(f"deploy boiler.py --to {to}")


def test_text_is_converted_to_the_kind_of_its_default_or_refused(run, controller: FakeController) -> None:
    deploy_with_defaults(run, "on = true, n = 1, unit = 'C'")
    converted = {"on=False": False, "on=YES": True, "on=off": False, "n=+5": 5, "n=.5": 0.5, "n=0x1F": 31}
    for text, value in {**converted, "n=2.5": 2.5, "unit=False": "False", "new=False": "False"}.items():
        assert "warning" not in run("config set boiler", text)
        assert repr(*controller.requests[-1].values.values()) == repr(value)
    controller.requests.clear()
    for text in ("on=", "on=nope", "on=null", "n=1,500", "n=010", "n=85C", "n=nan", "n=1e999", f"n={2**64}"):
        assert "because its default in the header is a" in run("config set boiler unit=K", text, status=1)
    deploy_with_defaults(run, "on = 'auto'", to="pump-7")
    assert "is a boolean or text" in run("config set boiler on=off", status=1)
    assert len(controller.requests) == 1


def test_value_stays_as_typed_where_its_default_is_text(run, controller: FakeController) -> None:
    deploy_with_defaults(run, "serial = ''")
    for text in ("1.10", "007", "5", "-0", "true", "null", "1e3", " 5", "", "[1.10]", "[::1]:80", "{name}", "9" * 30):
        assert "warning" not in run("config set boiler", f"serial={text}")
        assert controller.requests[-1].values == {"serial": text}

    run("config set boiler", 'serial="1.10"')
    assert controller.requests[-1].values == {"serial": "1.10"}


def test_number_that_may_be_text_does_not_lose_its_spelling_silently(run) -> None:
    assert "warning: 'serial=1.10' is read as the number 1.1" in run("config set boiler serial=1.10")

    deploy_with_defaults(run, "serial = 1")
    assert "warning" not in run("config set boiler serial=1.10")

    deploy_with_defaults(run, "serial = ''", to="pump-7")
    assert "its default is text on some devices" in run("config set boiler serial=1.10", status=1)


def test_value_of_another_kind_keeps_its_meaning_with_a_warning(run, controller: FakeController) -> None:
    deploy_with_defaults(run, "on = true, n = 1, unit = 'C', pins = [1]")
    for text, value in {"on=0": 0, 'on="false"': "false", "n=true": True, "pins=a": "a"}.items():
        assert "but its default in the header is" in run("config set boiler", text)
        assert repr(*controller.requests[-1].values.values()) == repr(value)
    output = run("secrets set boiler n", stdin=b"4711")
    assert ("'n' is text, but" in output, "4711" in output) == (True, False)


def test_deploy_warns_of_stored_values_of_another_kind_and_leaves_them(run, controller: FakeController) -> None:
    assert "warning" not in deploy_with_defaults(run, "limit = 'high', api_key = ''")
    output = deploy_with_defaults(run, "limit = 90, api_key = 0")
    assert "'limit' is text, but its default in the header is a number; it was set to '85' for all" in output
    assert "it was set to a secret for pump-7" in output
    assert all(hasattr(request, "release") for request in controller.requests)


def test_deploy_warns_that_a_pin_of_the_agents_own_package_is_ignored(run) -> None:
    Path("boiler.py").write_text('# /// script\n# dependencies = ["msgspec==0.1"]\n# ///\n')
    assert "warning: the header asks for msgspec==0.1, but" in run("deploy boiler.py --to all")
