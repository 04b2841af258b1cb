"""Changes that show a device's history to another customer, or leave a customer without devices."""

import io
import json
import shlex
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow as pa
import pytest

from edgewater.cli.main import main
from edgewater_server.console.access.device_moves import describe_replacement
from edgewater_server.console.access.former_customers import SharedHistoryError
from edgewater_server.console.users import LIMITED_FILE, read_users, set_password
from edgewater_server.console.write_api import apply_change
from edgewater_server.serving.password_files import hash_password
from lake.commits import open_commits
from lake.devices.customer_marks import read_marked_devices
from lake.devices.registry import read_registry, update_registry
from lake.devices.selector import Selector
from lake.tables.schema import READINGS
from tests.support.cases import as_extended

WORDS = "three unrelated words"
AT = datetime(2024, 1, 1, tzinfo=UTC)
HISTORY = "elm would see all earlier readings and alarms of"


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    row = {"ts": AT, "received_at": AT, "name": "heat", "value": 1, "epoch": 1, "seq": 1, "row": 0, "function": "f"}
    rows = [row | {"device": device} for device in ("pump", "spare", "gw~a", "gw~b", "hub~a")]
    with open_commits(tmp_path / "lake", create=True) as lake:
        lake.write({"readings": pa.Table.from_pylist(rows, READINGS)})
        update_registry(lake, {device: {"site": "oak"} for device in ("pump", "unused", "gw")}, AT)

    password = hash_password(WORDS, 1)
    (tmp_path / LIMITED_FILE).write_text(f"oak site=oak {password}\nelm site=elm {password}\n")
    return tmp_path


def run(directory, command):
    return main([*shlex.split(command), "--dir", str(directory)])


def read_entries(directory):
    with open_commits(directory / "lake") as lake:
        return read_registry(lake.snapshot())


@pytest.mark.parametrize(
    ("earlier", "change", "devices"),
    [
        ([], "pump site=elm", "pump"),
        ([], "'p* site=oak' site=elm", "pump"),
        ([], "gw site=elm", "gw~a, gw~b"),
        ([], "gw~a site=elm", "gw~a"),
        (["pump site="], "pump site=elm", "pump"),
        (["pump site=stock"], "pump site=elm", "pump"),
        (["gw site="], "gw~a site=elm", "gw~a"),
        (["pump site="], "* site=elm", "pump"),
        (["hub~a site=oak", "hub~a site="], "hub site=elm --new", "hub~a"),
        (["* site=oak", "* site="], "spare site=elm", "spare"),
    ],
)
def test_later_assignment_needs_the_option(directory, capsys, earlier, change, devices):
    for step in earlier:
        assert run(directory, f"devices set {step}") == 0
    entries = read_entries(directory)

    assert run(directory, f"devices set {change}") != 0
    message = capsys.readouterr().err
    assert f"{HISTORY} {devices}. Nothing was changed" in message
    assert "new id" in message
    assert "--share-history" in message
    assert read_entries(directory) == entries

    assert run(directory, f"devices set {change} --share-history") == 0
    assert "elm" in [entry.values.get("site") for entry in read_entries(directory).values()]


@pytest.mark.parametrize(
    "changes",
    [
        ["spare site=elm"],
        ["spare name=Spare", "spare name=Pump site=elm"],
        ["* site=elm"],
        ["hub site=elm --new"],
        ["unused site=elm"],
        ["spare site=stock", "spare site=elm"],
        ["pump site="],
        ["pump site=oak name=Pump"],
    ],
)
def test_first_assignment_and_change_that_shows_no_rows_are_free(directory, capsys, changes):
    for change in changes:
        assert run(directory, f"devices set {change}") == 0
    assert capsys.readouterr().err == ""


def test_first_use_of_a_key_is_refused_only_if_a_viewer_loses_the_device(directory, capsys):
    set_password(directory, "ash", WORDS, devices="site=oak owner=ash")
    set_password(directory, "fir", WORDS, devices="label.customer=fir")
    assert run(directory, "devices set pump owner=ash") == 0

    assert run(directory, "devices set pump site= label.customer=fir") != 0
    assert "fir would see" in capsys.readouterr().err


def test_device_from_stock_is_refused_to_a_viewer_whose_selector_tests_another_key(directory, capsys):
    set_password(directory, "fir", WORDS, devices="owner=fir")
    assert run(directory, "devices set pump site=") == 0
    assert run(directory, "devices set spare owner=fir") == 0

    assert run(directory, "devices set pump owner=fir") != 0
    assert "fir would see all earlier readings and alarms of pump" in capsys.readouterr().err


def test_cleared_label_counts_as_an_earlier_assignment(directory):
    set_password(directory, "fir", WORDS, devices="label.customer=fir")
    set_password(directory, "ash", WORDS, devices="label.customer=ash")
    for value in ("ash", ""):
        assert run(directory, f"devices set spare label.customer={value}") == 0
    assert run(directory, "devices set spare label.customer=fir") != 0


def read_marks(directory):
    with open_commits(directory / "lake") as lake:
        return read_marked_devices(lake.snapshot())


@pytest.fixture
def add_account(directory, monkeypatch):
    monkeypatch.setattr("edgewater_server.console.users._SCRYPT_COST", 1)

    def add(arguments):
        monkeypatch.setattr("sys.stdin", io.StringIO(WORDS))
        return run(directory, f"console password {arguments}")

    return add


@pytest.mark.parametrize(
    ("earlier", "selector", "devices"),
    [
        (["devices set pump site=ash"], "site=ash", "pump"),
        (["devices set gw site=", "devices set gw site=ash"], "site=ash", "gw~a, gw~b"),
        (["console revoke oak"], "site=oak", "gw~a, gw~b, pump"),
        (["console limit oak --devices pump"], "site=oak", "gw~a, gw~b"),
        (["devices erase gw --yes"], "gw~a", "gw~a"),
    ],
)
def test_new_account_needs_the_option_for_a_lost_device(directory, add_account, capsys, earlier, selector, devices):
    for command in earlier:
        assert run(directory, command) == 0
    assert ", ".join(sorted(read_marks(directory))).startswith(devices)

    assert add_account(f"ash --devices {selector}") != 0
    assert f"ash would see all earlier readings and alarms of {devices}." in capsys.readouterr().err
    assert "ash" not in read_users(directory)


def test_device_whose_rows_are_only_results_is_protected(directory, capsys):
    with open_commits(directory / "lake") as lake:
        lake.write({"rental_days": pa.table({"device": ["unused", None], "hours": [6.5, 1.0]})})
    assert run(directory, "devices set unused site=elm") != 0
    assert f"{HISTORY} unused." in capsys.readouterr().err


def test_consent_admits_colleagues_but_only_erasing_clears_the_mark(directory, add_account):
    assert run(directory, "devices set pump site=ash") == 0
    assert add_account("ash --devices site=ash --share-history") == 0
    assert add_account("colleague --devices site=ash") == 0
    assert add_account("fir --devices pump") != 0

    assert run(directory, "devices erase pump --yes") == 0
    assert read_marks(directory) == set()


def test_devices_that_an_earlier_release_left_in_stock_are_marked_once(directory, add_account):
    with open_commits(directory / "lake") as lake:
        update_registry(lake, {"pump": {"site": "stock"}, "hub": {"site": ""}}, AT + timedelta(days=1))
    assert add_account("ash --devices site=stock") != 0

    assert run(directory, "devices set spare site=ash") == 0
    assert read_marks(directory) == {"pump", "hub~a"}
    assert add_account("ash --devices site=ash") == 0


def test_account_that_is_removed_without_the_lake_is_marked_later(directory, add_account, capsys):
    assert run(directory, "devices set spare site=elm") == 0
    (directory / "run").mkdir()
    (directory / "lake").rename(directory / "unmounted")
    assert run(directory, "console revoke oak") == 0
    assert "warning: the lake could not record" in capsys.readouterr().err
    assert "oak" not in read_users(directory)

    (directory / "unmounted").rename(directory / "lake")
    assert add_account("ash --devices site=oak") != 0
    assert run(directory, "devices set pump site=elm") != 0


def test_host_without_the_users_file_checks_the_recorded_selectors(directory, capsys):
    assert run(directory, "devices set spare site=elm") == 0
    (directory / LIMITED_FILE).unlink()
    assert run(directory, "devices set pump site=elm") != 0
    assert f"{HISTORY} pump." in capsys.readouterr().err


def test_erasing_a_gateway_does_not_give_its_children_to_another_customer(directory, capsys):
    assert run(directory, "devices set * site=elm") == 0
    assert run(directory, "devices erase gw --yes") != 0
    assert f"{HISTORY} gw~a, gw~b. Nothing was erased" in capsys.readouterr().err
    assert read_entries(directory)["gw"].values == {"site": "oak"}

    assert run(directory, "devices set gw~* site=oak") == 0
    assert run(directory, "devices erase gw --yes") == 0


def test_child_of_another_customers_gateway_gets_a_warning(directory, capsys):
    assert run(directory, "devices set gw~a site=elm --share-history") == 0
    assert capsys.readouterr().err.startswith("warning: oak can see the gateway gw, which also serves")


@pytest.mark.parametrize("command", ["limit", "password"])
@pytest.mark.parametrize(("selector", "devices"), [("site=elm site=oak", "gw~a, gw~b, pump"), ("pump", "pump")])
def test_selector_that_gains_rows_needs_the_option(directory, capsys, monkeypatch, command, selector, devices):
    monkeypatch.setattr("sys.stdin", io.StringIO(WORDS))
    users = read_users(directory)
    assert run(directory, f"console {command} elm --devices '{selector}'") != 0
    assert f"{HISTORY} {devices}." in capsys.readouterr().err
    assert read_users(directory) == users

    assert run(directory, f"console {command} elm --devices '{selector}' --share-history") == 0
    assert str(read_users(directory)["elm"].limit) == selector


@pytest.mark.parametrize("command", ["password ash --devices site=oak", "limit oak --devices pump,unused"])
def test_new_account_and_narrower_selector_are_free(directory, monkeypatch, command):
    monkeypatch.setattr("sys.stdin", io.StringIO(WORDS))
    assert run(directory, f"console {command}") == 0


def test_selector_is_free_without_a_lake_only_if_the_stack_has_never_run(tmp_path, capsys):
    set_password(tmp_path, "elm", WORDS, devices="site=elm")
    assert run(tmp_path, "console limit elm --devices site=ash") == 0

    (tmp_path / "run").mkdir()
    assert run(tmp_path, "console limit elm --devices site=oak") != 0
    assert "it is unknown which devices elm would gain" in capsys.readouterr().err


@pytest.mark.parametrize("command", ["limit", *as_extended("password")])
@pytest.mark.parametrize(("selector", "warns"), [("site=oka", True), ("site=oak", False), ("all", False)])
def test_limit_without_a_device_is_stored_with_a_warning(directory, capsys, monkeypatch, command, selector, warns):
    monkeypatch.setattr("sys.stdin", io.StringIO(WORDS))
    assert main(["console", command, "oak", "--devices", selector, "--dir", str(directory)]) == 0

    warning = "warning: site=oka matches no device yet; compare it with `edgewater devices`\n"
    assert capsys.readouterr().err == (warning if warns else "")
    assert str(read_users(directory)["oak"].limit or "all") == selector


def test_file_with_a_move_changes_no_row_without_the_option(directory: Path, capsys) -> None:
    file = directory / "devices.csv"
    file.write_text("device,site\nspare,elm\npump,elm\n")
    entries = read_entries(directory)
    assert run(directory, f"devices import {file}") != 0
    assert f"{HISTORY} pump." in capsys.readouterr().err
    assert read_entries(directory) == entries

    assert run(directory, f"devices import {file} --share-history") == 0
    assert [read_entries(directory)[device].values for device in ("spare", "pump")] == [{"site": "elm"}] * 2


def test_console_moves_a_device_only_with_consent(directory: Path) -> None:
    change = {"device": "pump", "values": {"site": "elm"}}
    with pytest.raises(SharedHistoryError, match=f"{HISTORY} pump"):
        apply_change(directory, "register", json.dumps(change).encode(), "anna")
    assert read_entries(directory)["pump"].values == {"site": "oak"}

    assert apply_change(directory, "register", json.dumps(change | {"share_history": True}).encode(), "anna") == []
    assert read_entries(directory)["pump"].values == {"site": "elm"}
    assert read_marks(directory) == {"pump"}


def test_replacement_names_the_viewers_of_a_gateways_children(directory: Path) -> None:
    with open_commits(directory / "lake") as lake:
        assert "which oak can see" in describe_replacement(directory, lake.snapshot(), "gw")[0]
        assert describe_replacement(directory, lake.snapshot(), "spare") == []


def test_damaged_users_file_refuses_only_what_a_selector_can_test(directory: Path, capsys) -> None:
    (directory / LIMITED_FILE).write_text("oak\n")
    assert run(directory, "devices set pump heat.unit=kW") == 0
    assert run(directory, "devices set pump site=elm") != 0
    assert "it is unknown which limited viewers" in capsys.readouterr().err
    assert read_entries(directory)["pump"].values["site"] == "oak"

    assert run(directory, "devices set pump site=elm --share-history") == 0


def test_an_import_does_not_compare_each_device_with_each_customer(directory, monkeypatch):
    count = 50
    password = hash_password(WORDS, 1)
    (directory / LIMITED_FILE).write_text("".join(f"user{n} site=site{n} {password}\n" for n in range(count)))
    file = directory / "devices.csv"
    file.write_text("device,site\n" + "".join(f"meter{n},site{n}\n" for n in range(count)))
    compared = []
    matches = Selector.matches

    def record(selector, device, values):
        compared.append(device)
        return matches(selector, device, values)

    monkeypatch.setattr(Selector, "matches", record)

    assert run(directory, f"devices import {file} --new") == 0
    assert count <= len(compared) <= 2 * count
