"""Test that current code opens the folder of a release's killed stack, and that everything in it resumes.

`write_plant_sample.py` wrote the sample. All expected values can be derived by hand from these temperatures:

    2025-01-15 (deleted in b4a9e3b) boiler-1: 95, 96, 70   boiler-2: 85, 87
    2025-01-16 (uncommitted rows)   boiler-1: 91, 93       boiler-3: 82
"""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import httpx2
import pyarrow as pa
import pytest
from deltalake import DeltaTable

import edgewater as public
from edgewater.cli.main import main
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.protocol.wire import batch_body, decode_header
from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile
from lake import Lake
from lake.commits import open_commits
from lake.tables.schema import READINGS
from tests.compatibility.releases.samples import list_stack_cases, releases_with, rows_of, unpacked, wait_for_rows
from tests.support import forked
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.processes import Product, edgewater
from tests.support.services.released_wheels import RELEASES_FOLDER
from tests.support.services.servers import EmbeddedLog, EmbeddedMqtt
from tests.support.wait import DEADLINE_S, until

TEMPERATURES = "SELECT device, value FROM readings WHERE day(ts) = 16 ORDER BY device, ts"
HELD = [("boiler-1", 91), ("boiler-1", 93), ("boiler-3", 82)]

HOT = "SELECT device, value FROM hot ORDER BY device, ts"
STORED_HOT = [("boiler-1", 95), ("boiler-1", 96), ("boiler-1", 91), ("boiler-1", 93)]

MEANS = "SELECT device, mean FROM means ORDER BY device"

RUNNING = "SELECT device, count, total FROM running ORDER BY device, count"
RUNNING_1 = [("boiler-1", count, total) for count, total in enumerate((95, 191, 261, 352, 445), start=1)]
RUNNING_OTHERS = [("boiler-2", 1, 85), ("boiler-2", 2, 172), ("boiler-3", 1, 82)]

DAYS = "SELECT day(day), device, total FROM days ORDER BY ALL"
BILLS = "SELECT day(day), device, total FROM bills ORDER BY ALL"
FIRST_DAY = [(15, "boiler-1", 261), (15, "boiler-2", 172)]
SECOND_DAY = [(16, "boiler-1", 184), (16, "boiler-3", 82)]

# Without a bridge, the alarm process raises an alarm about itself after a minute, which a slow machine can reach.
RULES = ("too hot", "service due", "silent")
ALARMS = f"SELECT alarm, rule, device, state, confirmed_by FROM edgewater_alarms WHERE rule IN {RULES} ORDER BY alarm"
STORED_ALARMS = [
    (1, "too hot", "boiler-1", "ended", None),
    (2, "too hot", "boiler-2", "raised", "anna"),
    (3, "service due", "boiler-2", "raised", None),
    (4, "silent", "pump-7", "raised", None),
    (5, "too hot", "boiler-1", "raised", None),
]
UNSENT = "SELECT number, event FROM edgewater_messages WHERE sent_at IS NULL"

REGISTRY = "SELECT device, name, site, label.service FROM devices WHERE site IS NOT NULL ORDER BY device"


@pytest.fixture(params=releases_with("plant.tar.xz"), ids=lambda release: release.name)
def plant(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """Unpack each release's sample in turn. It has the user's files and the stack's folder `data`."""
    return unpacked(request.param, "plant", tmp_path)


@pytest.fixture
def here(plant: Path) -> Iterator[Lake]:
    """Open the sample's lake."""
    with public.open(plant / "data") as opened:
        yield opened


def add_reading(plant: Path, device: str, value: float, hour: int) -> None:
    """Append a temperature of the second day as a worker would, from a producer session that the sample lacks."""
    row = {
        "ts": datetime(2025, 1, 16, hour, tzinfo=UTC), "device": device, "name": "temperature", "value": value,
        "epoch": 1, "seq": hour, "row": 0, "received_at": datetime.now(UTC),
    }  # fmt: skip
    with open_commits(plant / "data" / "lake") as commits:
        commits.write({"readings": pa.Table.from_pylist([row], READINGS)})


def run(plant: Path, *words: str) -> str:
    """Run a command in the sample's folder, and return its output."""
    done = forked.run(edgewater(*words, "--dir", "data"), cwd=plant)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@contextmanager
def running(plant: Path, *words: str) -> Iterator[Product]:
    """Run a service in the sample's folder until the block ends."""
    with Product(plant, words[0], edgewater(*words, "--dir", "data")) as service:
        try:
            yield service
        except AssertionError as error:
            error.add_note(service.tail())
            raise
        assert service.terminate() == 0, service.tail()


def received(file: Path) -> list[dict[str, Any]]:
    """Return the complete lines that a file receiver has written."""
    return [json.loads(line) for line in file.read_text("utf-8").split("\n")[:-1]] if file.exists() else []


def paged(plant: Path) -> list[tuple[str, str, str]]:
    """Return the rule, device and event of each message that the pager has received since the sample was written."""
    messages = received(plant / "pager" / "messages.jsonl")
    return [
        (message["alarm"], message["device"], message["event"]) for message in messages if message["alarm"] in RULES
    ]


def test_held_rows_are_read_and_then_committed_once(plant: Path, here: Lake) -> None:
    table = plant / "data" / "lake" / "tables" / "readings"
    first_day = [value for (value,) in rows_of(here, "SELECT value FROM readings WHERE day(ts) = 15 ORDER BY ALL")]
    assert sorted(DeltaTable(table).to_pyarrow_table()["value"].to_pylist()) == first_day
    assert rows_of(here, TEMPERATURES) == HELD
    assert rows_of(here, "SELECT sum(count), sum(sum) FROM readings_1m") == [(8, 699)]
    with here.transaction() as change:
        change.delete("readings", where="device = 'boiler-3'")
    assert rows_of(here, TEMPERATURES) == HELD[:2]
    assert sorted(DeltaTable(table).to_pyarrow_table()["value"].to_pylist()) == sorted([*first_day, 91, 93])
    assert rows_of(here, "SELECT sum(count), sum(sum) FROM readings_1m") == [(7, 617)]


def test_tables_of_every_kind_of_job_have_their_rows(here: Lake) -> None:
    assert rows_of(here, HOT) == STORED_HOT
    assert rows_of(here, MEANS) == [("boiler-1", 92), ("boiler-3", 82)]
    assert rows_of(here, RUNNING) == RUNNING_1 + RUNNING_OTHERS
    assert rows_of(here, DAYS) == FIRST_DAY + SECOND_DAY
    assert rows_of(here, BILLS) == FIRST_DAY
    assert rows_of(here, "FROM bills_late") == []


def assert_jobs_continued(here: Lake) -> None:
    """Check the view, the `key=` step, and the stored and final queries after boiler-1 has sent 98 for the second day.

    Where the first day's readings are gone, its results and the running total can only come from the stored state.
    """
    assert rows_of(here, MEANS) == [("boiler-1", 94), ("boiler-3", 82)]
    wait_for_rows(here, RUNNING, [*RUNNING_1, ("boiler-1", 6, 543), *RUNNING_OTHERS])
    wait_for_rows(here, DAYS, [*FIRST_DAY, (16, "boiler-1", 282), (16, "boiler-3", 82)])
    # The second day was still open in the sample. It closes with the rows that arrived in time.
    wait_for_rows(here, BILLS, FIRST_DAY + SECOND_DAY)
    assert rows_of(here, "SELECT device, value FROM bills_late") == [("boiler-1", 98)]


@pytest.mark.extended
@pytest.mark.parametrize("plant", list_stack_cases("plant.tar.xz"), indirect=True)
def test_jobs_continue_from_their_stored_state(plant: Path, here: Lake) -> None:
    add_reading(plant, "boiler-1", 98, hour=13)
    run(plant, "lake", "maintain", "--confirm-clock")  # The final table waits after such a long shutdown.
    with (
        EmbeddedLog(plant / "data" / "log", plant / "run") as log,
        running(plant, "jobs", "run", "totals.py", "--bootstrap-servers", log.bootstrap_servers),
    ):
        assert_jobs_continued(here)
    assert_jobs_continued(here)


@pytest.mark.extended
@pytest.mark.parametrize("plant", list_stack_cases("plant.tar.xz"), indirect=True)
def test_alarms_stay_open_and_the_unsent_message_is_sent_once(plant: Path, here: Lake) -> None:
    assert rows_of(here, ALARMS) == STORED_ALARMS
    assert rows_of(here, UNSENT) == [("5", "raised")]
    (message_id,) = rows_of(here, "SELECT message FROM edgewater_messages WHERE sent_at IS NULL")[0]
    (plant / "pager").mkdir()
    with running(plant, "alarms", "run"):
        until(lambda: paged(plant), what="the unsent message")
    with running(plant, "alarms", "run"):
        # The first two end their alarms. The third is above the limit for long enough only with the sample's 82.
        for device, value in (("boiler-1", 60), ("boiler-2", 60), ("boiler-3", 84)):
            count = len(paged(plant))
            add_reading(plant, device, value, hour=13)
            until(lambda count=count: len(paged(plant)) > count, what=f"a message about {device}")
    assert paged(plant) == [
        ("too hot", "boiler-1", "raised"),
        ("too hot", "boiler-1", "ended"),
        ("too hot", "boiler-2", "ended"),
        ("too hot", "boiler-3", "raised"),
    ]
    first = received(plant / "pager" / "messages.jsonl")[0]
    assert (first["id"], first["text"]) == (message_id, "Boiler in hall 2: temperature 93 °C, above 80 °C")
    *old, (number, *new) = rows_of(here, ALARMS)
    assert [(alarm[0], alarm[3]) for alarm in old] == list(
        enumerate(("ended", "ended", "raised", "raised", "ended"), start=1)
    )
    assert number > 5
    assert new == ["too hot", "boiler-3", "raised", None]
    assert not received(plant / "erp.jsonl"), "the first day's bills were sent by the release"


def test_registry_keeps_its_entries_and_takes_changes(plant: Path, here: Lake) -> None:
    boiler_1, boiler_2, pump = rows_of(here, REGISTRY)
    assert boiler_1 == ("boiler-1", "Boiler in hall 2", "north", None)
    assert (boiler_2[0], *boiler_2[2:]) == ("boiler-2", "south", "due")
    assert (pump[0], pump[2]) == ("pump-7", "west")
    assert main(["devices", "set", "boiler-1", "site=east", "--dir", str(plant / "data")]) == 0
    assert rows_of(here, REGISTRY) == [("boiler-1", "Boiler in hall 2", "east", None), boiler_2, pump]
    units = "SELECT DISTINCT site, unit FROM device_readings WHERE device = 'boiler-1'"
    assert rows_of(here, units) == [("east", "°C")]


@pytest.mark.parametrize("plant", list_stack_cases("plant.tar.xz"), indirect=True)
def test_import_sends_only_waiting_and_new_rows(plant: Path, embedded_mqtt: EmbeddedMqtt) -> None:
    with (plant / "plant.csv").open("a") as file:
        file.write("2025-01-16T13:00:00,boiler-1,98\n")
    with Acknowledger(embedded_mqtt.port) as bridge:
        # Import records are kept for each destination, so the broker has to pass for the one of this stack.
        StatusFile(plant / "data" / "run", "up").write(UpStatus(state="running", mqtt_url=embedded_mqtt.url))
        assert (
            main(["import", str(plant / "plant.csv"), "--device-column", "boiler", "--dir", str(plant / "data")]) == 0
        )
    sent = [
        (header.device, row["value"])
        for header, body in map(decode_header, bridge.accepted)
        for row in decode_rows(batch_body(header, body), header.rows)
    ]
    assert sorted(sent) == [("boiler-1", 98), ("valve", "ajar"), ("valve", "shut")]


@pytest.mark.parametrize("plant", [RELEASES_FOLDER / "b4a9e3b"], ids=["b4a9e3b"], indirect=True)
def test_imports_are_listed_but_cannot_be_undone_or_replaced(
    plant: Path, embedded_mqtt: EmbeddedMqtt, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = ["--dir", str(plant / "data")]
    assert main(["imports", "list", "--json", *directory]) == 0
    listed = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [(entry["id"], Path(entry["file"]).name, entry["tag"]) for entry in listed] == [
        (1, "plant.csv", None),
        (2, "valve.csv", None),
    ]
    assert main(["imports", "undo", "1", "--yes", *directory]) == 1
    assert "its rows cannot be identified" in capsys.readouterr().err
    with Acknowledger(embedded_mqtt.port) as bridge:
        StatusFile(plant / "data" / "run", "up").write(UpStatus(state="running", mqtt_url=embedded_mqtt.url))
        corrected = ["--device-column", "boiler", "--timezone", "Asia/Tokyo", "--replace"]
        assert main(["import", str(plant / "plant.csv"), *corrected, *directory]) == 1
    assert "its rows cannot be identified" in capsys.readouterr().err
    assert {decode_header(message)[0].device for message in bridge.accepted} == {"valve"}


@pytest.mark.parametrize("plant", list_stack_cases("plant.tar.xz"), indirect=True)
def test_console_users_sign_in_with_their_passwords_and_roles(plant: Path) -> None:
    with running(plant, "console", "--port", "0") as console:
        url = until(lambda: re.search(r"http://127\.0\.0\.1:\d+", console.tail()), what="the console's address")[0]
        with httpx2.Client(base_url=url, timeout=DEADLINE_S, trust_env=False) as browser:
            assert browser.get("/api/overview").status_code == 401
            for name, password, role in (
                ("anna", "plum kettle north", "change"),
                ("guest", "pear ladder south", "look"),
            ):
                answer = browser.post("/api/session", json={"name": name, "password": password})
                assert answer.json() == {"user": name, "role": role}
                assert browser.get("/api/overview").status_code == 200


@pytest.mark.parametrize("plant", list_stack_cases("plant.tar.xz"), indirect=True)
def test_up_continues_everything_in_the_folder_of_a_killed_release(plant: Path, here: Lake) -> None:
    (plant / "pager").mkdir()
    up = ("up", "hot.py", "means.sql", "totals.py", "--config", "edgewater.toml", "--mqtt-port", "0")
    with running(plant, *up) as stack:
        until(lambda: "Ctrl-C ends" in stack.stderr_path.read_text("utf-8"), what="the stack to run")
        with (plant / "plant.csv").open("a") as file:
            file.write("2025-01-16T13:00:00,boiler-1,98\n")
        run(plant, "import", "plant.csv", "--device-column", "boiler")
        assert "all 2 rows are already imported" in run(plant, "import", "valve.csv")
        wait_for_rows(here, TEMPERATURES, [*HELD[:2], ("boiler-1", 98), HELD[2]])
        run(plant, "lake", "maintain", "--confirm-clock")
        assert_jobs_continued(here)
        until(lambda: len(received(plant / "erp.jsonl")) >= 2, what="the second day's bills")
        wait_for_rows(here, HOT, [*STORED_HOT, ("boiler-1", 98)])
        wait_for_rows(here, "SELECT value FROM readings_text ORDER BY ts", [("ajar",), ("shut",)])
        run(plant, "devices", "set", "boiler-2", "label.service=done")
        until(lambda: len(paged(plant)) >= 2, what="the end of the service alarm")
    assert paged(plant) == [("too hot", "boiler-1", "raised"), ("service due", "boiler-2", "ended")]
    bills = sorted((message["row"]["device"], message["row"]["total"]) for message in received(plant / "erp.jsonl"))
    assert bills == [("boiler-1", 184), ("boiler-3", 82)]
    assert [alarm[3] for alarm in rows_of(here, ALARMS)] == ["ended", "raised", "ended", "raised", "raised"]
    assert rows_of(here, TEMPERATURES) == [*HELD[:2], ("boiler-1", 98), HELD[2]]
    assert rows_of(here, HOT) == [*STORED_HOT, ("boiler-1", 98)]
    assert_jobs_continued(here)
    assert rows_of(here, "SELECT sum(count), sum(sum) FROM readings_1m") == [(9, 797)]
