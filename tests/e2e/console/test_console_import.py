"""Use the Import page of a running stack in Berlin as somebody without a terminal would."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

import edgewater
from tests.support.data.workbooks import write_workbook
from tests.support.services.browser import Browser
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

IMPORT_BUTTON = "#found .main"
LOSE_PROGRESS_REQUESTS = """
globalThis.workingFetch = fetch;
globalThis.fetch = (url, options) =>
  url.startsWith("api/import/") ? Promise.reject(new TypeError("Failed to fetch")) : workingFetch(url, options);
"""


class ImportPage(NamedTuple):
    browser: Browser
    url: str
    folder: Path

    def upload(self, name: str, content: str, width: int = 1440) -> None:
        (self.folder / name).write_text(content)
        self.upload_file(name, width)

    def upload_file(self, name: str, width: int = 1440) -> None:
        self.browser.open(f"{self.url}/import.html", width=width, height=900)
        self.browser.until("$('#file') !== null")
        chooser = self.browser.ask("Runtime.evaluate", expression="$('#file')")["result"]["objectId"]
        self.browser.ask("DOM.setFileInputFiles", objectId=chooser, files=[str(self.folder / name)])

    def click(self, selector: str) -> None:
        self.browser.until(f"$({selector!r}) !== null")
        self.browser.value(f"$({selector!r}).click()")

    def type_and_click(self, field: str, text: str, button: str) -> None:
        """Use the keyboard and the mouse, so that the field loses the focus just before the click."""
        self.browser.value(f"$({field!r}).focus()")
        self.browser.ask("Input.insertText", text=text)
        self.browser.value(f"$({button!r}).scrollIntoView({{block: 'center'}})")
        box = self.browser.value(f"$({button!r}).getBoundingClientRect().toJSON()")
        for kind in ("mousePressed", "mouseReleased"):
            place = {"x": box["x"] + 10, "y": box["y"] + 10}
            self.browser.ask("Input.dispatchMouseEvent", type=kind, button="left", clickCount=1, **place)

    def choose(self, selector: str, value: str) -> None:
        self.browser.until(f"$({selector!r}) !== null")
        self.browser.value(f"$({selector!r}).value = {value!r}; $({selector!r}).dispatchEvent(new Event('change'))")

    def wait_for(self, text: str, selector: str = "#found") -> str:
        self.browser.until(f"$({selector!r})?.innerText.includes({text!r})")
        return str(self.browser.value(f"$({selector!r}).innerText"))

    def read_values(self, device: str) -> list[float]:
        with edgewater.open(self.folder / "data") as lake:
            rows = lake.query("SELECT value FROM readings WHERE device = ? ORDER BY ts", [device]).dicts()
        return [row["value"] for row in rows]


@pytest.fixture(scope="module")
def page(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ImportPage]:
    folder = tmp_path_factory.mktemp("import")
    (folder / "edgewater.toml").write_text('[project]\ntimezone = "Europe/Berlin"\n')
    up = RunningStack(folder / "data", "--config", folder / "edgewater.toml", "--mqtt-port", "0")
    try:
        up.start()
        url = re.search(r"console (http://127\.0\.0\.1:\d+)$", up.output, re.MULTILINE)
        assert url is not None, up.output
        yield ImportPage(browser, url[1], folder)
    finally:
        up.product.kill()


def format_levels(levels: dict[int, object]) -> str:
    return "time,level\n" + "".join(f"2026-03-14 08:{minute:02},{level}\n" for minute, level in levels.items())


def test_overlapping_file_adds_only_its_new_rows_and_the_list_undoes_an_import(page: ImportPage) -> None:
    page.upload("tank.csv", format_levels({minute: minute for minute in range(10)}))
    page.click(IMPORT_BUTTON)
    first_id = re.findall(r"This is import (\d+)", page.wait_for("10 rows are stored"))[0]
    first_url = page.browser.value("location.href")

    later = format_levels({minute: minute for minute in range(5, 15)} | {7: 70})
    page.upload("tank.csv", later, width=390)
    page.click(IMPORT_BUTTON)
    question = page.wait_for("What should happen?")
    assert f"at 2026-03-14 08:07:00 CET is 70.0 here and 7.0 in import {first_id} of tank.csv (uploaded)" in question
    page.click(".notice .ways button")
    assert "1 reading was left out" in page.wait_for("5 of 10 readings are new")
    page.wait_for("Show tank")
    until(lambda: page.read_values("tank") == [*range(15)], what="the new rows")
    assert page.browser.value("findClippedTexts()") == []

    page.upload("tank.csv", later)
    page.wait_for("Nothing new")
    assert page.browser.value("$('#found .main')") is None
    assert "uploads/" not in page.wait_for("tank.csv (uploaded)", "#history")

    page.click(f'[aria-label="Undo import {first_id}"]')
    assert "import tank.csv (uploaded) again" in page.wait_for("6 readings and 0 dead letters to delete", "#confirm")
    assert page.read_values("tank") == [*range(15)]
    page.click("#confirm .main")
    page.wait_for("Undone", "#history")
    assert page.read_values("tank") == [5, 6, *range(8, 15)]
    page.wait_for("Import 10 rows")
    assert page.browser.errors == []

    page.browser.open(first_url, width=1440, height=900)
    assert "stored" not in page.wait_for(f"This was import {first_id}, which has been undone")


def test_import_stores_the_device_that_its_field_shows_once_and_counts_the_unreadable_row(page: ImportPage) -> None:
    rows = [f"14.03.2026 08:{minute:02};1.204,5;{minute:04}\n" for minute in range(41)]
    page.upload("Kühlraum Süd.csv", "".join(["time;energy;card\n", *rows[:20], "never;1,5;0001\n", *rows[20:]]))
    preview = page.wait_for("Import 42 rows")
    assert page.browser.value("$('[name=device]').value") == "Kuehlraum-Sued"
    assert "“Decimal separator”" in preview
    assert "--" not in preview

    page.browser.value("typeInto('[name=device]', 'Kühlraum')")
    page.browser.open(page.browser.value("location.href"), width=1440, height=900)
    page.click(IMPORT_BUTTON)
    assert "but not 'ü'" in page.wait_for("'Kühlraum' is not allowed")

    page.browser.value("typeInto('[name=device]', 'cold-2')")
    page.browser.until("$('#more code').textContent.includes('cold-2')")
    page.browser.value(LOSE_PROGRESS_REQUESTS)
    page.browser.value("$('#found .main').click(); $('#found .main').click()")
    page.wait_for("The console is not responding")
    page.browser.value("globalThis.fetch = workingFetch")
    assert "the log" not in page.wait_for("41 of 42 rows are stored")
    assert "Kuehlraum" not in page.wait_for("cold-2", "#history")
    assert page.browser.value("$('.notice.bad')") is None
    page.browser.until("$('#found a.button') !== null")
    until(lambda: page.read_values("cold-2").count(1204.5) == 41, what="the rows")


def test_decimal_answer_changes_one_column_and_a_changed_option_keeps_the_device(page: ImportPage) -> None:
    rows = "Zeit;Leistung kW;Firmware\n13.11.2026 08:00;1,250;1.10\n13.11.2026 08:15;1,375;1.10\n"
    page.upload("pump.csv", rows)
    page.wait_for("1,250 is 1.250")
    page.click(".notice .ways > li:last-child button")
    page.wait_for("Import 2 rows")
    page.browser.value("typeInto('[name=device]', 'pump-9')")
    page.browser.until("$('#more code').textContent.includes('pump-9')")
    page.click(IMPORT_BUTTON)
    page.wait_for("2 rows are stored")

    page.upload("pump.csv", rows + "13.11.2026 08:30;2,500;1.10\n")
    page.wait_for("Import 1 new row")
    page.choose('[aria-label="Firmware is read as"]', "left out")
    page.wait_for("Import 3 rows")
    assert page.browser.value("$('[name=device]').value") == "pump-9"
    page.click("#more summary")
    page.type_and_click("[name=missing]", "-999", IMPORT_BUTTON)
    page.wait_for("and import the file with these options")
    page.click(".notice .ways button")
    page.wait_for("for pump-9")
    until(lambda: page.read_values("pump-9") == [1.25, 1.375, 2.5], what="the rows")
    assert page.read_values("pump") == []


def test_second_upload_of_a_workbook_asks_for_the_sheet_and_names_the_imported_one(page: ImportPage) -> None:
    january, february = ([["time", "level"], [f"2026-0{month}-15 08:00", month]] for month in (1, 2))
    write_workbook(page.folder / "year.xlsx", Januar=january, Februar=february)
    page.upload_file("year.xlsx")
    page.click(".notice .ways button")
    page.click(IMPORT_BUTTON)
    page.wait_for("1 row is stored")

    page.upload_file("year.xlsx", width=390)
    assert re.search(r"Januar \(import \d+ already has 1 row\)", page.wait_for("2 sheets"))
    assert page.browser.value("findClippedTexts()") == []
    page.click(".notice .ways > li:last-child button")
    page.wait_for("15 Feb 2026", "#detail")
    page.wait_for("Import 1 row")


@pytest.mark.extended
def test_answers_have_local_samples_and_can_be_changed_and_the_last_reading_stays(page: ImportPage) -> None:
    page.upload("days.csv", "date,a,b\n03/04/2026,1.5,2\n04/04/2026,1.7,3\n")
    assert "2026-04-03 00:00:00 CEST" in page.wait_for("3 April 2026")
    page.click(".notice .ways button")
    page.wait_for("Order of dates: day first")
    page.click("#given button")
    page.click(".notice .ways > li:last-child button")
    page.wait_for("4 Mar 2026", "#detail")

    selects = "[...document.querySelectorAll('#found td select')].map((item) => item.value).join()"
    page.choose('[aria-label="a is read as"]', "left out")
    page.browser.until("$('#more code').textContent.includes('--columns=b') && $('#updating') === null")
    page.choose('[aria-label="b is read as"]', "left out")
    page.wait_for("b is the only reading that is left")
    assert page.browser.value(selects) == "left out,reading"


@pytest.mark.extended
def test_file_that_begins_in_autumns_second_hour_asks(page: ImportPage) -> None:
    page.upload("night.csv", "time,level\n2025-10-26 02:00,1\n2025-10-26 02:30,2\n2025-10-26 03:00,3\n")
    assert "02:00:00 CEST" in page.wait_for("occurred twice in Europe/Berlin")
    page.click(".notice .ways > li:last-child button")
    page.wait_for("Repeated hour: second")
    page.wait_for("Import 3 rows")
