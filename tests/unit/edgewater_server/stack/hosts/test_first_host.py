"""What the first host opens to other machines, and when it prints a token. No service runs."""

import contextlib
import io
import os

import pytest

from edgewater.cli.main import main
from edgewater.errors import StopError
from edgewater.system.processes.container import CONTAINER_VARIABLE
from edgewater_server.stack.boot_plan import BootPlan
from edgewater_server.stack.remote_devices import RemoteDeviceAccess
from edgewater_server.stack.up import UpCommand, UpOptions
from edgewater_server.stack_files.configuration import StackConfig


def create_up(folder, settings, host):
    (folder / "settings.toml").write_text(settings)
    return UpCommand(UpOptions(directory=folder / "data", config=folder / "settings.toml", host=host))


@pytest.mark.parametrize(
    ("settings", "host", "expected"),
    [
        ("", "0.0.0.0", ("0.0.0.0", "127.0.0.1")),
        ("[mqtt]\nhost = '0.0.0.0'", "", ("0.0.0.0", "127.0.0.1")),
        ("[agent]\nhttp_host = '127.0.0.1'", "0.0.0.0", ("0.0.0.0", "127.0.0.1")),
        ("[agent]\nhttp_host = '0.0.0.0'", "127.0.0.1", ("127.0.0.1", "0.0.0.0")),
    ],
)
def test_only_http_host_decides_where_http_functions_listen(tmp_path, settings, host, expected):
    role = create_up(tmp_path, settings, host)._role
    assert (role.host, role.http_host) == expected


@pytest.mark.parametrize(("section", "name"), [("agent", "http_host"), ("mqtt", "host")])
def test_foreign_address_is_refused_with_the_name_of_its_setting(tmp_path, section, name):
    with pytest.raises(StopError, match=rf"cannot listen at \[{section}\] {name} '192.0.2.1'"):
        create_up(tmp_path, f"[{section}]\n{name} = '192.0.2.1'", "")


@pytest.fixture
def addresses(monkeypatch):
    """The machine's addresses, which a test may change."""
    addresses = ["192.0.2.1"]
    monkeypatch.setattr("edgewater_server.fleet.ca.machine_addresses.machine_addresses", lambda _: [*addresses])
    monkeypatch.setattr("edgewater_server.stack.remote_devices.ADDRESS_POLL_INTERVAL_S", 0.0)
    return addresses


@contextlib.contextmanager
def open_first_host(directory, out, plan=None):
    """Yield the role of an `up` that other machines can join, as it is when its servers have started."""
    role = UpCommand(UpOptions(directory=directory), out, plan=plan)._role
    access = role._remote_access = RemoteDeviceAccess(directory, "0.0.0.0", StackConfig(), "")
    with contextlib.closing(access._authority):
        access.prepare_broker()
        access._ports = {"mqtts": 8883, "ca": 8443}
        yield role


def count_tokens(role):
    return role._remote_access._authority.store.execute("SELECT count(*) FROM tokens")[0][0]


@pytest.mark.parametrize("kind", ["unattended", "container", "systemd"])
def test_start_into_a_log_makes_no_token_and_enroll_works(tmp_path, monkeypatch, capsys, addresses, kind):
    if kind == "container":
        monkeypatch.setenv(CONTAINER_VARIABLE, "1")
    if kind == "systemd":
        monkeypatch.setenv("SYSTEMD_EXEC_PID", str(os.getpid()))

    with open_first_host(tmp_path, io.StringIO(), BootPlan(is_unattended=kind == "unattended")) as role:
        assert f"run `edgewater enroll --ca {tmp_path / 'ca'}`" in role.format_lines().join
        assert count_tokens(role) == 0

    assert main(["enroll", "--ca", str(tmp_path / "ca")]) == 0
    assert f"--join {addresses[0]}:8883#" in capsys.readouterr().out


def test_first_unattended_start_counts_as_unattended(tmp_path, monkeypatch):
    plans = []
    monkeypatch.setattr(UpCommand, "run", lambda up: plans.append(up._plan))
    main(["up", "--unattended", "--dir", str(tmp_path)])
    assert [plan.is_unattended for plan in plans] == [True]


def test_start_by_hand_prints_a_token_but_a_changed_address_does_not(tmp_path, capsys, addresses):
    out = io.StringIO()
    with open_first_host(tmp_path, out) as role:
        assert "--join 192.0.2.1:8883#" in role.format_lines().join

        addresses[:] = ["192.0.2.2"]
        role.poll()
        assert "address has changed; `edgewater enroll" in out.getvalue()
        assert count_tokens(role) == 1

    assert main(["enroll", "--ca", str(tmp_path / "ca")]) == 0
    assert "--join 192.0.2.2:8883#" in capsys.readouterr().out
