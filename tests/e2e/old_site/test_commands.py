"""Every command that only reads gives true answers about the old site, and leaves it unchanged.

The test of a command is named after it. Those that need running services are in test_running.py.
"""

import csv
import json
import re
from datetime import datetime
from pathlib import Path

import pytest

from edgewater.cli.command_list import COMMANDS
from edgewater.cli.dispatch import command_parser
from tests.support.cases import extended_except
from tests.support.old_site import project
from tests.support.old_site.senders import GARBLED_PAYLOAD, ROOM_TOPIC, format_room_payload
from tests.support.old_site.truth import BOILER, DAY, HOUR, IMPORTED, METERS, ROOM, round_down

READING = {
    "": "check query status logs doctor repair",
    "agent": "spool",
    "alarms": "check test list",
    "cluster": "status",
    "console": "users",
    "dashboards": "export",
    "dead-letters": "list show",
    "devices": "list show export",
    "imports": "list",
    "jobs": "check list",
    "lake": "query tables schema status log show doctor repair minutes keep-files",
    "mapping": "check",
    "shards": "status",
}
"""By their group, the commands that only read, at least without further arguments."""
WRITING = {
    "": "init up import backup restore migrate enroll deploy login gateway",
    "agent": "run replay enroll renew install upgrade uninstall bundle",
    "alarms": "try run ack mute close resend",
    "bridge": "run",
    "ca": "init serve issue revoke rotate",
    "config": "set unset",
    "controller": "run",
    "controls": "set",
    "dashboards": "import",
    "dead-letters": "discard replay",
    "deployments": "rollback pause resume remove",
    "devices": "set import replace remove correct-readings delete-readings erase",
    "functions": "new",
    "imports": "undo",
    "jobs": "new run rerun rename delete release",
    "kafka": "up down run fetch",
    "lake": "load drop maintain",
    "log": "run",
    "mapping": "run",
    "mqtt": "run passwords",
    "secrets": "set unset",
    "shards": "add-partitions move balance finish",
    "worker": "run",
}
UNRELATED = {
    "": "demo settings completion trace",
    "agent": "doctor",
    "ca": "list",
    "cluster": "topics",
    "config": "list",
    "deployments": "list status history",
    "devices": "support",
    "functions": "check",
    "kafka": "status",
    "mapping": "learn presets",
    "mqtt": "config acl",
    "secrets": "list",
}
"""These read no project's data, or that of features which the site lacks: certificates, deployments and calls."""


def list_commands(groups):
    return [f"{group} {name}".strip() for group, names in groups.items() for name in names.split()]


def list_runnable_commands(parser):
    if not parser.subcommands:
        return [parser.prog.removeprefix("edgewater ")]
    return [command for subparser in parser.subcommands.values() for command in list_runnable_commands(subparser)]


def read_files(folder):
    """Return the content of the files, without the locks and indexes that SQLite's readers create."""
    files = (path for path in folder.rglob("*") if path.is_file() and not path.name.endswith((".lock", "-shm", "-wal")))
    return {path: path.read_bytes() for path in files}


@pytest.fixture(scope="module")
def site(site, tmp_path_factory):
    """A copy, so that a command which writes after all fails no test of another file."""
    return site.copy_to(tmp_path_factory.mktemp("commands") / "project")


@pytest.fixture(autouse=True)
def _check_that_nothing_changes(site):
    before = read_files(site.folder)
    yield
    after = read_files(site.folder)
    assert [path for path in before.keys() | after.keys() if before.get(path) != after.get(path)] == []


def test_every_command_is_classified_and_each_that_reads_has_a_test():
    commands = {command for name in COMMANDS for command in list_runnable_commands(command_parser(name))}
    commands = commands - {"console"} | {"console users"}  # Its actions are arguments.
    assert sorted(list_commands(READING) + list_commands(WRITING) + list_commands(UNRELATED)) == sorted(commands)

    source = Path(__file__).read_text("utf-8") + Path(__file__).with_name("test_running.py").read_text("utf-8")
    assert [name for name in list_commands(READING) if f"def test_{re.sub('[ -]', '_', name)}_" not in source] == []


def test_check_finds_nothing_wrong(site):
    done = site.run("check")
    assert "jobs: energy, machines, heat, billing, watch" in done.stdout
    assert done.stdout.endswith("no errors\n")
    assert "warning" not in done.stdout + done.stderr


def test_query_reads_the_first_day_of_a_device_whose_readings_have_expired(site):
    sql = "SELECT sum(count)::INTEGER AS count, sum(sum) AS sum FROM readings_1h WHERE device = 'cellar'"
    values = [reading.value for reading in site.truth.select("cellar")]
    assert json.loads(site.run("query", sql, "--format", "json").stdout) == {"count": len(values), "sum": sum(values)}


def test_lake_query_shows_the_latest_values_in_the_zone_of_the_project(site):
    output = site.run("lake", "query", "SELECT device, name, ts, value, text FROM latest", "--format", "csv").stdout
    rows = {(row["device"], row["name"]): row for row in csv.DictReader(output.splitlines())}
    expected = {key: reading for key, reading in site.truth.latest().items() if key[0] != "cellar"}

    assert rows.keys() == expected.keys()
    for key, row in rows.items():
        assert (datetime.fromisoformat(row["ts"]), row["text"] or float(row["value"])) == expected[key][2:4]
        assert row["ts"].endswith(("+01:00", "+02:00"))


def test_devices_list_has_every_device_with_its_readings_and_its_last_time(site):
    devices = {device["device"]: device for device in site.run_json("devices", "list")}
    assert sorted(devices) == site.truth.devices

    for (name, reading), last in site.truth.latest().items():
        seen_at = round_down(last.ts, HOUR) if name == "cellar" else last.ts
        assert devices[name]["seen_at"] == seen_at.timestamp()
        assert reading in devices[name]["readings"]
    assert {name: device["trouble"] for name, device in devices.items() if device["trouble"]} == {
        ROOM: "open alarm: too cold"
    }


def test_devices_show_knows_inherited_values_and_devices_whose_readings_have_expired(site):
    shown = site.run("devices", "show", METERS[0]).stdout
    assert shown.splitlines() == ["name=Heat pump", "site=oak", "label.link=cellular (from gw-1)"]
    assert site.run("devices", "show", "cellar").stdout == "nothing is registered for cellar\n"


def test_devices_export_has_every_device_with_its_site(site, tmp_path):
    site.run("devices", "export", tmp_path / "devices.csv")
    rows = csv.DictReader((tmp_path / "devices.csv").read_text("utf-8-sig").splitlines())
    sites = {device: project.REGISTRY.get(device, {}).get("site", "") for device in ["*", *site.truth.devices]}
    assert {row["device"]: row["site"] for row in rows} == sites


def test_alarms_check_counts_the_devices_of_each_rule(site):
    output = site.run("alarms", "check").stdout
    assert re.search(r"too hot: temperature above 90, on 2 of \d devices", output)
    assert "too cold: temperature below 10, on 1 of 2 devices" in output


def test_alarms_list_has_the_open_alarm(site):
    (line,) = [line for line in site.run("alarms", "list").stdout.splitlines() if " open " in line]
    first_cold = site.truth.select(ROOM)[-3]
    assert f"{first_cold.ts:%Y-%m-%d %H:%M:%S}" in line
    assert "room-1: temperature" in line


@pytest.mark.parametrize(("days", "is_complete"), [(20, True), (400, False)])
def test_alarms_test_finds_the_alarms_or_says_that_their_rows_have_expired(site, days, is_complete):
    done = site.run("alarms", "test", "--since", f"{days} days")
    starts = [start for start, _ in site.truth.hot_periods() if start > site.truth.end - days * DAY]
    is_found = [f"{start:%Y-%m-%d %H:%M:%S}" in done.stdout for start in starts]

    assert is_found[-2:] == [True, True]
    assert all(is_found) == is_complete
    assert ("have expired, so earlier alarms may be missing" not in done.stderr) == is_complete


def test_console_users_lists_the_roles_and_limits(site):
    assert site.run("console", "users").stdout.splitlines() == [
        "anna has the role editor",
        "elm has the role viewer, limited to site=elm",
        "oak has the role viewer, limited to site=oak",
        "victor has the role viewer",
    ]


def test_dashboards_export_writes_the_panels(site, tmp_path):
    site.run("dashboards", "export", tmp_path)
    documents = [json.loads(path.read_text("utf-8")) for path in tmp_path.glob("*.json")]

    def list_kinds(dashboards):
        return {dashboard["name"]: [panel["kind"] for panel in dashboard["panels"]] for dashboard in dashboards}

    assert list_kinds(documents) == list_kinds(project.DASHBOARDS)


@pytest.mark.parametrize("file", extended_except(["machines.py", "billing.py"], "billing.py"))
def test_jobs_check_accepts_a_job_that_has_frozen_results(site, file):
    done = site.run("jobs", "check", file, "--dir", site.data)
    assert done.stdout.startswith(f"job {file.removesuffix('.py')}\n")
    assert done.stderr == ""


def test_jobs_list_has_every_kind_and_no_table_that_is_behind(site):
    tables = site.run_json("jobs", "list")
    assert {table["kind"] for table in tables} == {"view", "stored", "final", "keyed", "batch"}
    assert [table for table in tables if table["is_behind"] or table["problem"] or table["warnings"]] == []


def test_lake_tables_counts_the_rows(site):
    rows = {table["table"]: table["rows"] for table in site.run_json("lake", "tables") if "rows" in table}
    assert rows["vibration"] == len(site.truth.vibration)
    assert rows["fahrenheit"] == len(site.truth.select(name="temperature"))
    assert [(rows["readings"],)] == site.query("SELECT count(*) FROM readings")


@pytest.mark.parametrize("table", extended_except(["invoices", "readings_1h", "energy_by_day"], "invoices"))
def test_lake_schema_has_the_columns_of_tables_and_views(site, table):
    columns = [column["column"] for column in site.run_json("lake", "schema", table)]
    assert columns == [row[0] for row in site.query(f"DESCRIBE {table}")]


def test_lake_status_reports_no_gap_and_each_device_up_to_its_last_reading(site):
    lines = {line.split()[0]: line for line in site.run("lake", "status").stdout.splitlines()}
    for device in site.truth.devices:
        assert " none " in lines[device]
    for device in (BOILER, *METERS, "tank"):
        assert f"{site.truth.select(device)[-1].ts:%Y-%m-%d %H:%M:%S}Z" in lines[device]


def test_lake_log_and_lake_show_agree_on_the_last_rows(site):
    records = site.run("lake", "log").stdout.splitlines()
    last_write = [record for record in records if re.search(r" readings \+\d+ rows", record)][-1]
    assert f"{site.truth.end:%Y-%m-%d %H:%M}" in last_write
    assert "readings_1m" in site.run("lake", "show", last_write.split()[0]).stdout


def test_lake_show_says_that_the_first_transaction_is_gone(site):
    assert "transaction 1 was cleaned from the log" in site.run("lake", "show", "1", status=1).stderr


def test_lake_doctor_finds_nothing(site):
    assert site.run("lake", "doctor").stdout.startswith("all is well")


def test_lake_repair_finds_no_damage(site):
    assert site.run("lake", "repair").stdout == "no file of the lake is damaged or missing\n"


def test_repair_finds_no_damage(site):
    assert site.run("repair").stdout == "no damage remains in edgewater-data\n"


def test_lake_minutes_are_a_table(site):
    assert site.run("lake", "minutes").stdout.startswith("readings_1m is a table of ")


def test_lake_keep_files_shows_the_default(site):
    assert site.run("lake", "keep-files").stdout == "replaced files are kept for an hour\n"


def test_imports_list_remembers_an_import_whose_rows_have_expired(site):
    imports = [line.split()[2:5] for line in site.run("imports", "list").stdout.splitlines()[1:]]
    assert imports == [["imported", device, str(len(site.truth.select(device)))] for device in IMPORTED]


def test_agent_spool_finds_no_backlog_of_the_imports(site):
    assert re.findall(r"of device (\S+): no backlog", site.run("agent", "spool").stdout) == [*IMPORTED]


def test_dead_letters_list_has_the_garbled_message(site):
    (letter,) = site.run_json("dead-letters", "list")
    assert letter["topic"] == ROOM_TOPIC
    assert datetime.fromisoformat(letter["received_at"]) == site.truth.end - 5 * DAY


def test_dead_letters_show_prints_its_payload(site):
    (letter,) = site.run_json("dead-letters", "list")
    assert GARBLED_PAYLOAD.decode() in site.run("dead-letters", "show", letter["id"]).stdout


def test_mapping_check_gives_the_row_that_the_lake_has(site):
    reading = site.truth.select(ROOM)[-1]
    payload = format_room_payload(reading.ts, reading.value).decode()
    output = site.run("mapping", "check", "--topic", ROOM_TOPIC, "--payload", payload).stdout
    assert output.splitlines()[-1].split() == [ROOM, reading.ts.isoformat(), "temperature", str(reading.value)]
