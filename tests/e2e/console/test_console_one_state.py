"""Test in a real browser that all pages agree about the state of a device, a job, a deployment and a panel."""

import time
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest
from msgspec.structs import replace

from edgewater import Job
from edgewater.errors import RejectError
from edgewater.status.jobs import WorkerStatus
from edgewater.status.services import AlarmsStatus
from edgewater.system.clock import SystemClock
from edgewater_server.console.device_data import device_list
from edgewater_server.fleet.controller.api_types import RolloutStatus
from lake.commits import open_commits
from lake.tables.schema import DEAD_LETTERS
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from tests.e2e.console.plant import register, write_points
from tests.e2e.console.test_console_dashboards import WALL, create, list_texts, open_dashboard, value_panel
from tests.e2e.console.test_console_states import DESK, PHONE, click, shown, wait_for_text
from tests.support.fakes.fake_controller import install_fake_controller
from tests.support.fakes.fake_controls import FakeControls
from tests.support.fakes.fake_stack import FakeStack

STEP_REASON = 'step scale raised\nTraceback:\n  File "plant.py", line 7, in scale\n    1 / 0\nValueError: {} is too hot'


@pytest.fixture
def stack(tmp_path, browser, monkeypatch):
    monkeypatch.setattr(device_list, "CACHE_TTL_MAX_S", 0.0)
    for name in ("fridge-1", "fridge-2", "relay"):
        write_points(tmp_path, name, "temperature", [(time.time() - 1, 4)])
    with FakeStack(tmp_path) as fake_stack:
        fake_stack.devices = [fake_stack.device(name) for name in ("fridge-1", "fridge-2", "relay")]
        fake_stack.write()
        yield fake_stack
        browser.open("about:blank", width=DESK[0], height=DESK[1])


def wait_for_devices(browser, names):
    titles = "[...document.querySelectorAll('#list td a')].map((link) => link.title).sort().join()"
    browser.until(f"{titles} === {','.join(names)!r}")


def test_device_whose_last_will_has_arrived_is_offline_on_every_page(browser, stack):
    shown(browser, f"{stack.url}/device.html?id=relay", ".top", "Sending as expected", DESK)
    stack.devices[2] = stack.device("relay", offline_at=time.time())
    stack.devices[1] = stack.device("fridge-2", offline_at=time.time())
    register(stack.directory, {"fridge-2": {"expected": "no"}})
    stack.write()

    shown(browser, f"{stack.url}/", "#well", "1 device needs attention", DESK)
    assert list_texts(browser, "#needs h3, #needs p") == ["relay", "offline"]
    click(browser, "a[href$='state=trouble']")
    wait_for_devices(browser, ["relay"])
    assert list_texts(browser, "#list .line") == ["offline"]

    for device, state in (("relay", "offline. Seen"), ("fridge-2", "Offline, which is expected")):
        shown(browser, f"{stack.url}/device.html?id={device}", ".top", state, PHONE)
        assert "Sending as expected" not in browser.value("document.body.innerText")

    open_dashboard(browser, stack, create(stack, value_panel("a")) + "&wall", WALL)
    wait_for_text(browser, "#stale", "relay is offline")


@pytest.mark.extended
def test_heading_of_the_overview_counts_an_offline_device_beside_other_problems(browser, stack):
    stack.devices[0] = stack.device("fridge-1", problem="function weigh: OSError")
    stack.devices[2] = stack.device("relay", offline_at=time.time())
    stack.write()

    shown(browser, f"{stack.url}/", "#needs", "offline", DESK)

    assert len(list_texts(browser, "#needs li")) == 2
    assert list_texts(browser, "#well") == ["2 problems need attention"]


@pytest.mark.extended
def test_heading_of_the_overview_says_that_there_are_more_problems_than_it_lists(browser, stack):
    stack.devices = [stack.device(f"relay-{number}", offline_at=time.time()) for number in range(15)]
    stack.devices.append(stack.device("fridge-1", problem="function weigh: OSError"))
    stack.write()

    shown(browser, f"{stack.url}/", "#sum", "16 of", DESK)

    assert list_texts(browser, "#well") == [f"At least {len(list_texts(browser, '#needs li'))} problems need attention"]


@pytest.mark.extended
def test_list_has_what_selectors_controls_and_problems_name(browser, stack):
    register(stack.directory, {"fridge-2": {"site": "north"}, "relay": {"site": "north"}})
    problem = {"control": "valve", "device": "oak-well", "cause": "unconfirmed", "text": "has a problem: no answer"}
    stack.alarms = AlarmsStatus(control_problems=[problem])
    with FakeControls(stack.directory):
        stack.write()
        shown(browser, f"{stack.url}/devices.html?state=trouble", "#list", "control valve of oak-well has a", DESK)
        wait_for_devices(browser, ["elm-well", "oak-well"])

        shown(browser, f"{stack.url}/devices.html", "#list", "controls heating, pump, valve", DESK)
        for text, names in (
            ("fridge-*", ["fridge-1", "fridge-2"]),
            ("site=north", ["fridge-2", "relay"]),
            ("fridge-* site=north", ["fridge-2"]),
            ("pump", ["elm-well", "new-well", "oak-well"]),
        ):
            browser.value(f"typeInto('#filter input', {text!r})")
            wait_for_devices(browser, names)
        browser.value("typeInto('#filter input', 'place=north')")
        wait_for_text(browser, "#list", "devices have no 'place'")

        browser.open(f"{stack.url}/device.html?id=elm-well", width=DESK[0], height=DESK[1])
        wait_for_text(browser, ".top", "offline. This device has sent no data.")
        click(browser, "[data-control=pump] [data-value=off]")
        wait_for_text(browser, ".verdict", "Accepted, but the device is offline.")
        assert browser.value("$('.verdict .mark').className") == "mark warn"


def write_dead_letters(directory):
    """Write 17 letters of a mapping, and then 1,500 of a step on 50 devices."""
    start = datetime.now(UTC) - timedelta(hours=1)
    letters = [{"reason": f"mapping plugs: line {number} is no JSON"} for number in range(17)]
    letters += [{"reason": STEP_REASON.format(n), "job": "plant", "device": f"oven-{n % 50}"} for n in range(1500)]
    rows = [
        {**letter, "topic": "t", "partition": 0, "offset": offset, "received_at": start + timedelta(seconds=offset)}
        for offset, letter in enumerate(letters)
    ]
    with open_commits(directory / "lake") as commits:
        commits.write({"dead_letters": pa.Table.from_pylist(rows, DEAD_LETTERS)})


def test_overview_leads_to_the_true_count_of_each_source_of_dead_letters(browser, stack):
    write_dead_letters(stack.directory)
    group = {"job": "", "mapping": "plugs", "recent": 17, "older": 0, "has_batches": False, "has_devices": False}
    group["reason"] = "run `edgewater dead-letters discard --all`"
    stack.fields["worker"] = {"stored_dead_letters": {"transaction": 1, "groups": [group]}}
    stack.write()

    shown(browser, f"{stack.url}/", "#warnings", "mapping plugs has 17 dead letters", PHONE)
    assert "`" not in browser.value("$('#warnings').textContent")
    browser.value("navigator.clipboard.writeText = async (text) => (globalThis.copied ??= []).push(text)")
    browser.value("document.querySelectorAll('#warnings button').forEach((button) => button.click())")
    assert [command.split()[:5] for command in browser.value("copied")] == [
        ["edgewater", "dead-letters", verb, "--mapping", "plugs"] for verb in ("replay", "discard")
    ]

    click(browser, "#warnings a")
    wait_for_text(browser, "#letters", "Mapping plugs")
    assert list_texts(browser, "#letters h3") == [
        "Step scale of job plant: 1,500 dead letters",
        "Mapping plugs: 17 dead letters",
    ]
    step, mapping = list_texts(browser, "#letters summary")
    assert step.startswith("step scale: ValueError: 1499 is too hot1,500 dead letters, 50 devices, last ")
    assert mapping.startswith("mapping plugs: line 16 is no JSON17 dead letters, last ")

    click(browser, "#letters .letters:last-of-type summary")
    wait_for_text(browser, "#letters .inside", "line 16 is no JSON")
    wait_for_text(browser, "#letters .inside", "edgewater dead-letters replay --mapping plugs")
    newer = {"reason": "mapping plugs: line 99 is no JSON", "topic": "t", "partition": 0, "offset": 9999}
    with open_commits(stack.directory / "lake") as commits:
        rows = pa.Table.from_pylist([newer | {"received_at": datetime.now(UTC)}], DEAD_LETTERS)
        commits.write({"dead_letters": rows})
    wait_for_text(browser, "#letters .inside", "line 99 is no JSON")
    wait_for_text(browser, "#letters .inside", "discard t/0/9999")


def test_jobs_page_has_one_notice_and_a_failing_state_for_a_file_a_step_a_table_and_a_worker(browser, stack):
    write_dead_letters(stack.directory)
    job = Job("sums")
    job.sql("numbers", "SELECT ts, name::INTEGER AS number FROM readings", stored=True)
    with open_commits(stack.directory / "lake") as commits:
        register_job(commits, job)
        engine = SqlEngine(commits, SystemClock())
        while engine.step():
            pass

    step = {"step": "scale", "batches": 3, "last_error": "ValueError: too hot (plant.py:7)", "at": time.time()}
    table = {"step": "numbers", "table": "numbers", "batches": 0, "last_error": "table numbers: Conversion Error"}
    stack.others = {
        "worker-doors": WorkerStatus(job="gates"),
        "worker-fine": WorkerStatus(job="fine"),
        "worker-plant": WorkerStatus(job="plant", failing=[step]),
        "worker-plant+2": WorkerStatus(job="plant", failing=[step]),
        "worker-sums": WorkerStatus(job="sums", failing=[table]),
    }
    stack.fields["up"] = {
        "saved_files": [{"path": "doors.py", "warning": "doors.py cannot be loaded", "worker": "worker-doors"}],
        "services": [{"name": "worker-new", "pid": 0, "restarts": 4, "failure": "exited with status 1"}],
    }
    stack.write()

    for size in (PHONE, DESK):
        shown(browser, f"{stack.url}/jobs.html", "#title", "4 jobs are failing", size)
    assert list_texts(browser, "#problems h2") == [
        "The file of job gates cannot be loaded",
        "Step scale of job plant is failing",
        "Table numbers of job sums is failing",
        "Job new does not work",
    ]
    assert list_texts(browser, "#problems p")[1].startswith("It has 1,500 dead letters. Last failure: ")
    wait_for_text(browser, "body", "Not live")
    assert "Data has been delayed" not in browser.value("document.body.textContent")
    for text in ("Last failure", "ValueError: too hot (", "Could not convert"):
        assert browser.value("document.body.textContent").count(text) == 1, text
    rows = browser.value("[...$('#jobs tbody').rows].map((row) => [row.cells[0].innerText, row.cells[2].innerText])")
    assert dict(rows) == {
        "readings": "running", "fine": "running", "gates": "failing", "plant": "failing", "sums": "failing"
    }  # fmt: skip


@pytest.mark.extended
def test_rollback_is_not_offered_twice_and_a_refusal_asks_for_the_revision(browser, stack, monkeypatch):
    controller = install_fake_controller(monkeypatch)
    weather = controller.list_deployments()[-1]
    controller.list_deployments.return_value = [weather]
    controller.roll_back.side_effect = RejectError("revision 26 is newer")
    shown(browser, f"{stack.url}/deployments.html", "#deployments", "weather", DESK)
    click(browser, "[aria-label='Roll back weather']")
    click(browser, "#confirm .main")
    wait_for_text(browser, "[role=alert] code", "edgewater deployments rollback weather REVISION")

    rollback = RolloutStatus(revision=26, state="complete")
    controller.list_deployments.return_value = [replace(weather, rollout=rollback, undoable_revision=None)]
    browser.until("$('[aria-label=weather]') && !$('[aria-label=\"Roll back weather\"]')")


@pytest.mark.extended
def test_wall_with_a_failing_panel_is_not_live(browser, stack):
    failing = {"kind": "sql", "title": "Broken", "sql": "SELECT name::INTEGER FROM readings"}
    open_dashboard(browser, stack, create(stack, value_panel("a"), failing) + "&wall", WALL)
    wait_for_text(browser, "#stale", "1 panel fails")
    assert list_texts(browser, "#freshness") == ["Partly failing"]
