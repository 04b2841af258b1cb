"""Test the console of a running stack: its API, its event stream, and its pages in a real browser."""

import io
import json
import re
import subprocess
import urllib.request
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
from python_calamine import CalamineWorkbook

from tests.support.forked import run
from tests.support.processes import edgewater, edgewater_console
from tests.support.required import requires
from tests.support.services.browser import Browser
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S, until

FUNCTION = """\
from edgewater import every

@every(0.2)
def boiler():
    return {"temperature <b>1</b>": 71.5, "pressure": 1.8}
"""
ALARM = '[[alarms]]\nname = "hot"\nreading = "temperature <b>1</b>"\nabove = 70\nto = []\n'
PAGES = {
    "alarms.html": "document.querySelector('#rules td') !== null",
    "index.html": "document.querySelectorAll('#parts tr').length > 5",
    "devices.html": "document.querySelector('#list td a') !== null",
    "device.html?id=cellar": "document.querySelectorAll('canvas').length === 2",
    "charts.html": "document.querySelectorAll('canvas').length === 2",
    "deployments.html": "document.querySelector('#start .steps') !== null",
    "jobs.html": "document.querySelector('#letters p') !== null",
    "import.html": "document.querySelector('#drop') !== null",
    "ask.html": "document.querySelectorAll('#answer td').length > 3",
}
"""For each page, a JavaScript condition that is true once its content has loaded."""


@pytest.fixture(scope="module")
def console(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Start a stack, wait for rows to land, and yield the console's URL."""
    directory = tmp_path_factory.mktemp("console")
    (directory / "boiler.py").write_text(FUNCTION)
    (directory / "edgewater.toml").write_text(ALARM + '[display]\ntimezone = "Asia/Kolkata"\n')
    files = directory / "boiler.py", "--config", directory / "edgewater.toml"
    up = RunningStack(directory / "data", *files, "--device", "cellar", "--mqtt-port", "0")
    try:
        up.start()
        found = re.search(r"console (http://127\.0\.0\.1:\d+)$", up.output, re.MULTILINE)
        assert found is not None, up.output
        until(lambda: up.rows() > 10, what="rows")
        yield found[1]
        assert up.interrupt() == 0
        assert "did not stop in time" not in up.output
    finally:
        up.product.kill()


def _read(url: str) -> Any:
    with urllib.request.urlopen(url, timeout=DEADLINE_S) as answer:  # noqa: S310 - of the console
        return json.load(answer)


def test_console_api_and_event_stream_report_running_services_and_readings(console: str) -> None:
    found = until(lambda: (now := _read(f"{console}/api/overview"))["lake"]["rows_per_s"] and now, what="a rate")
    assert found["needs"] == []
    assert {one["state"] for one in found["parts"]} == {"running"}
    device = _read(f"{console}/api/device?id=cellar")
    assert [one["name"] for one in device["functions"]] == ["boiler"]
    assert [(one["name"], one["value"]) for one in device["values"]] == [
        ("pressure", 1.8),
        ("temperature <b>1</b>", 71.5),
    ]
    at = device["seen_at"]
    series = _read(f"{console}/api/series?device=cellar&from={at - 600}&to={at + 60}")
    assert series["readings"][0]["sum"][0] == pytest.approx(1.8 * series["readings"][0]["count"][0])
    with urllib.request.urlopen(f"{console}/api/live", timeout=DEADLINE_S) as events:  # noqa: S310 - of the console
        for _ in range(2):
            assert json.loads(events.readline().removeprefix(b"data: "))["state"] == "running"
            assert events.readline() == b"\n"


def test_console_of_a_stack_downloads_a_workbook_in_the_zone_of_its_settings(console: str) -> None:
    sql = "SELECT TIMESTAMPTZ '2026-03-01 20:10:00Z' AS noted, value FROM latest WHERE name = 'pressure'"
    with urllib.request.urlopen(f"{console}/api/xlsx", json.dumps({"sql": sql}).encode(), DEADLINE_S) as answer:  # noqa: S310 - of the console
        rows = (
            CalamineWorkbook.from_filelike(io.BytesIO(answer.read()))
            .get_sheet_by_index(0, load_merged_cells=False)
            .to_python()
        )
    assert rows == [["noted", "value"], [datetime.fromisoformat("2026-03-02 01:40"), 1.8]]


def test_file_imported_in_the_browser_is_recognized_by_the_import_command(
    console: str, browser: Browser, tmp_path: Path
) -> None:
    file = tmp_path / "attic.csv"
    file.write_text("time;lux\n" + "".join(f"03/04/2026 10:{minute:02};{minute},5\n" for minute in range(50)))
    browser.open(f"{console}/import.html", width=1440, height=900)
    browser.until("document.querySelector('#file') !== null")
    chooser = browser.ask("Runtime.evaluate", expression="document.querySelector('#file')")["result"]["objectId"]
    browser.ask("DOM.setFileInputFiles", objectId=chooser, files=[str(file)])
    for button in (".ways button", "#found .main", "#found a.button"):  # the day comes first; import; show it
        browser.until(f"document.querySelector('{button}') !== null")
        browser.value(f"document.querySelector('{button}').click()")
    browser.until("document.querySelector('.now')?.textContent === '49.5'")
    assert browser.errors == []
    directory = _read(f"{console}/api/overview")["directory"]
    assert not list(Path(directory, "uploads").rglob("*.csv"))
    command = edgewater("import", file, "--dir", directory)
    again = run(command, check=True)
    assert "all 50 rows are already imported, device attic" in again.stdout


@pytest.mark.extended
def test_console_asks_for_an_encoding_and_lets_the_answer_be_corrected(
    console: str, browser: Browser, tmp_path: Path
) -> None:
    file = tmp_path / "cellar.csv"
    file.write_text("time;Průtok\n2026-03-13T08:00Z;1,5\n", "cp1250")
    field = "document.querySelector('input[name=encoding]')"
    browser.open(f"{console}/import.html", width=1440, height=900)
    browser.until("document.querySelector('#file') !== null")
    chooser = browser.ask("Runtime.evaluate", expression="document.querySelector('#file')")["result"]["objectId"]
    browser.ask("DOM.setFileInputFiles", objectId=chooser, files=[str(file)])
    browser.until("document.querySelector('.ways')?.textContent.includes('time;Průtok')")
    browser.value("document.querySelector('.ways button').click()")
    browser.until(f"{field}?.value === 'cp1252' && document.body.textContent.includes('Prùtok')")
    browser.value(f"{field}.value = 'cp1250'; {field}.dispatchEvent(new Event('change'))")
    browser.until("document.body.textContent.includes('Průtok')")
    assert "--encoding=cp1250" in browser.value("document.body.textContent")
    assert browser.errors == []


@pytest.mark.extended
def test_console_reads_a_column_as_text_and_as_a_reading_again(console: str, browser: Browser, tmp_path: Path) -> None:
    file = tmp_path / "gate.txt"
    file.write_text("time,card\n2026-03-13T08:00Z,0417\n")
    select = """document.querySelector('select[aria-label="card is read as"]')"""
    browser.open(f"{console}/import.html", width=1440, height=900)
    browser.until("document.querySelector('#file') !== null")
    chooser = browser.ask("Runtime.evaluate", expression="document.querySelector('#file')")["result"]["objectId"]
    browser.ask("DOM.setFileInputFiles", objectId=chooser, files=[str(file)])
    for meaning, shown in (("text", "0417"), ("reading", "417")):
        browser.until(f"{select} !== null")
        browser.value(f"{select}.value = '{meaning}'; {select}.dispatchEvent(new Event('change'))")
        browser.until(f"{select}?.closest('tr').lastElementChild.textContent.trim() === '{shown}'")
        assert ("--texts=card" in browser.value("document.body.textContent")) == (meaning == "text")
    assert browser.errors == []


def test_console_acknowledges_and_closes_an_alarm_and_saves_valid_device_attributes(
    console: str, browser: Browser
) -> None:
    browser.open(f"{console}/alarms.html", width=1440, height=900)
    browser.until("document.querySelector('#list .top-left')?.textContent.includes('<b>1</b> 71.5, above 70')")
    browser.value("document.querySelector('#list button').click()")
    browser.until("document.querySelector('#title').textContent === 'All alarms are acknowledged'")
    browser.value("document.querySelectorAll('#which button')[1].click()")
    browser.until("$('#list button:last-child')?.textContent === 'Close'")
    browser.value("$('#list button:last-child').click()")
    browser.until("$('#change-alarm')?.open")
    browser.value("$('#change-alarm .main').click()")
    browser.until("document.querySelector('#title').textContent === 'No alarm is open'")
    browser.open(f"{console}/device.html?id=cellar", width=1440, height=900)
    browser.until("document.querySelector('#register button') !== null")
    typed = "typeInto('#register input', 'Keller'); typeInto('#register [name=setting]', '{}');"
    typed += "setTimeout(() => $('#register button').click())"
    browser.value(typed.format("stie=north"))
    browser.until("$('#register .notice')?.textContent.includes('did you mean site')")
    browser.value(typed.format("pressure.unit=bar"))
    browser.until("$('h1').textContent === 'Keller' && $('.now')?.textContent === '1.8 bar'")


@pytest.mark.extended
def test_alarms_page_shows_a_failing_receiver_until_it_works(tmp_path: Path) -> None:
    requires("chromium")
    (tmp_path / "boiler.py").write_text(FUNCTION)
    receiver = f'to = "log"\n[to.log]\nfile = "{tmp_path}/missing/alarms.jsonl"'
    (tmp_path / "edgewater.toml").write_text(ALARM.replace("to = []", receiver))
    up = RunningStack(
        tmp_path / "data", tmp_path / "boiler.py", "--config", tmp_path / "edgewater.toml", "--mqtt-port", "0"
    )
    try:
        up.start()
        found = re.search(r"console (http://127\.0\.0\.1:\d+)$", up.output, re.MULTILINE)
        assert found is not None, up.output
        with Browser(tmp_path) as browser:
            browser.open(f"{found[1]}/alarms.html", width=1440, height=900)
            browser.until("document.querySelector('#failing')?.innerText.includes('[to.log]: No such file')")
            browser.until("$('#list').textContent.includes('log (failing: No such file')")
            (tmp_path / "missing").mkdir()
            browser.until("!$('#failing')")
            assert browser.errors == []
        assert up.interrupt() == 0
    finally:
        up.product.kill()


def test_standalone_console_reports_that_nothing_runs_and_exits_0_on_sigterm(tmp_path: Path) -> None:
    (tmp_path / "run").mkdir()
    command = edgewater_console("--dir", tmp_path, "--port", "0")
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        assert process.stdout is not None
        try:
            found = re.match(r"console (http://127\.0\.0\.1:\d+) ", process.stdout.readline())
            assert found is not None
            needs = _read(f"{found[1]}/api/overview")["needs"]
        finally:
            process.terminate()
        assert needs[0]["title"] == f"nothing runs in {tmp_path}"
        assert process.wait(DEADLINE_S) == 0
        assert process.stdout.read() == ""


def test_every_page_fits_a_phone_without_script_errors_or_injected_markup(console: str, browser: Browser) -> None:
    for page, shown in PAGES.items():
        browser.open(f"{console}/{page}", width=390, height=844)
        browser.until(shown)
        assert browser.errors == [], page
        assert browser.value("document.documentElement.scrollWidth") <= 390, page
        assert browser.value("document.querySelector('main b')") is None, page


@pytest.mark.extended
def test_dragging_over_a_chart_zooms_in_and_escape_restores_the_range(console: str, browser: Browser) -> None:
    browser.open(f"{console}/charts.html?d=cellar&r=pressure&last=86400", width=1440, height=900)
    browser.until("document.querySelector('canvas') !== null")
    browser.drag(600, 900, 300)
    browser.until("location.search.includes('from=')")
    browser.ask("Input.dispatchKeyEvent", type="keyDown", key="Escape")
    browser.until("location.search.endsWith('last=86400')")
    assert browser.errors == []
