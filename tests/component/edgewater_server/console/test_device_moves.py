"""Changes that show a device's history to another customer, or leave a customer without devices."""

import io
import json
import shlex
from datetime import UTC, datetime
from pathlib import Path

import pyarrow as pa
import pytest

from edgewater.cli.main import main
from edgewater_server.console.access.device_moves import SharedHistoryError, describe_replacement
from edgewater_server.console.users import LIMITED_FILE, read_users, set_password
from edgewater_server.console.write_api import apply_change
from edgewater_server.serving.password_files import hash_password
from lake.commits import open_commits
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
    for value in ("ash", ""):
        assert run(directory, f"devices set spare label.customer={value}") == 0
    assert run(directory, "devices set spare label.customer=fir") != 0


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
