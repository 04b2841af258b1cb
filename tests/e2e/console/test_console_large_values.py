"""The console plots arrays, shows pictures and offers other bytes as downloads, in a real browser."""

import base64
import math
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import pyarrow as pa
import pytest

import lake
from edgewater_server.console.sql import large_values
from tests.support.data.pictures import build_png, make_photo
from tests.support.fakes.fake_stack import FakeStack
from tests.support.services.browser import Browser, wait_for_download

DESK = {"width": 1440, "height": 900}
PHONE = {"width": 390, "height": 844}
RED = (200, 30, 30)
GREEN = (30, 160, 60)
DOCUMENT = b'<svg xmlns="http://www.w3.org/2000/svg"><script>document.title = "ran"</script></svg>'
SPECTRUM = [math.exp(-(((position - 50) / 3) ** 2)) + 0.25 for position in range(250)]
BLUE_JPEG = """(() => {
  const canvas = Object.assign(document.createElement("canvas"), { width: 64, height: 48 });
  const context = canvas.getContext("2d");
  context.fillStyle = "rgb(0, 0, 255)";
  context.fillRect(0, 0, 64, 48);
  return canvas.toDataURL("image/jpeg").split(",")[1];
})()"""


@pytest.fixture
def stack(browser: Browser, tmp_path: Path) -> Iterator[FakeStack]:
    """Serve four rows of one device, with a JPEG, a damaged JPEG, a red PNG and, in the newest, a green PNG."""
    jpeg = base64.b64decode(browser.value(BLUE_JPEG))
    now_us = int(time.time() * 1e6)
    rows = {
        "ts": pa.array([now_us - age_s * 1_000_000 for age_s in (40, 30, 20, 10)], pa.timestamp("us", tz="UTC")),
        "device": ["gate"] * 4,
        "photo": [jpeg, make_photo("gate", 0, 2000), build_png(320, 240, RED), build_png(320, 240, GREEN)],
        "spectrum": pa.array([[], [math.nan, 1.0], SPECTRUM, None], pa.list_(pa.float32())),
        "raw": [DOCUMENT, None, None, None],
    }
    with lake.open(tmp_path / "lake", create=True) as here:
        here.commit({"events": pa.table(rows)})
    with FakeStack(tmp_path) as served:
        served.devices = [served.device("gate")]
        served.write()
        yield served
        assert browser.errors == []
        browser.open("about:blank", **DESK)  # The page would keep polling during the next test.


def wait_for_colour(browser: Browser, selector: str, colour: tuple[int, int, int]) -> None:
    # Chromium warns if a page's own canvas is read repeatedly, so a copy is read.
    browser.until(f"""(() => {{
      const picture = document.querySelector({selector!r});
      const copy = new OffscreenCanvas(8, 8).getContext("2d");
      picture && copy.drawImage(picture, 0, 0);
      const pixel = copy.getImageData(5, 5, 1, 1).data;
      return {list(colour)}.every((value, index) => Math.abs(pixel[index] - value) < 4);
    }})()""")


def open_query(browser: Browser, stack: FakeStack, sql: str) -> None:
    browser.open(f"{stack.url}/ask.html?sql={quote(sql)}", **DESK)
    browser.until("document.querySelector('#ask .main') !== null")
    click(browser, "#ask .main")
    browser.until("document.querySelector('.large-value') !== null")


def cell(row: int, column: int) -> str:
    return f"#answer tbody tr:nth-child({row}) td:nth-child({column})"


def click(browser: Browser, selector: str) -> None:
    browser.value(f"document.querySelector({selector!r}).click()")


@pytest.mark.extended
def test_device_page_shows_the_newest_value_of_each_column(browser: Browser, stack: FakeStack, tmp_path: Path) -> None:
    for size in (PHONE, DESK):
        browser.open(f"{stack.url}/device.html?id=gate", **size)
        wait_for_colour(browser, "#newest .picture", GREEN)
        browser.until("document.querySelector('#newest .plot canvas') !== null")
        text = browser.value("document.querySelector('#newest').textContent")
        assert "250 numbers, in events" in text
        assert f"{len(DOCUMENT)} bytes, in events" in text
        assert browser.value("document.documentElement.scrollWidth") <= size["width"]
        assert browser.value("findClippedTexts()") == []
        browser.picture(tmp_path / f"device-{size['width']}.png")


def test_query_shows_pictures_and_plots_an_array(browser: Browser, stack: FakeStack, tmp_path: Path) -> None:
    open_query(browser, stack, "SELECT photo, spectrum, raw FROM events ORDER BY ts")
    wait_for_colour(browser, f"{cell(1, 1)} canvas", (0, 0, 255))
    wait_for_colour(browser, f"{cell(3, 1)} canvas", RED)
    browser.until(f"document.querySelector({cell(2, 1)!r}).textContent.includes('This JPEG is damaged')")
    browser.picture(tmp_path / "query.png")
    click(browser, f"{cell(3, 2)} button")
    browser.until("document.querySelector('.viewer .u-over') !== null")
    box = browser.value("document.querySelector('.viewer .u-over').getBoundingClientRect().toJSON()")
    peak = {"x": box["left"] + box["width"] * 50 / 249, "y": box["top"] + 50}
    browser.ask("Input.dispatchMouseEvent", type="mouseMoved", **peak)
    browser.until("document.querySelector('.viewer').textContent.includes('Position 50: 1.25')")
    browser.picture(tmp_path / "plot.png")


@pytest.mark.extended
def test_thumbnail_keeps_its_height_on_a_screen_of_double_density(browser: Browser, stack: FakeStack) -> None:
    browser.open(f"{stack.url}/ask.html?sql={quote('SELECT photo FROM events ORDER BY ts')}", **DESK)
    browser.until("document.querySelector('#ask .main') !== null")
    browser.ask("Emulation.setDeviceMetricsOverride", **DESK, deviceScaleFactor=2, mobile=False)
    click(browser, "#ask .main")

    thumbnail = f"document.querySelector('{cell(3, 1)} canvas')"
    browser.until(f"{thumbnail}?.height === 96")
    assert browser.value(f"{thumbnail}.clientHeight") == 48


@pytest.mark.extended
def test_plot_stays_in_place_when_the_page_behind_it_begins_to_scroll(browser: Browser, stack: FakeStack) -> None:
    open_query(browser, stack, "SELECT spectrum FROM events ORDER BY ts")
    browser.until("document.querySelector('#main').textContent.includes('readings_text')")
    click(browser, f"{cell(3, 1)} button")
    browser.until("document.querySelector('.viewer .u-over') !== null")
    places = []
    for height in ("100px", "3000px"):
        browser.value(f"Object.assign(document.body.style, {{ height: '{height}', minHeight: 0, overflow: 'clip' }})")
        browser.value("document.documentElement.style.overflow = 'auto'")
        places.append(browser.value("document.querySelector('.viewer .u-over').getBoundingClientRect().left"))
    assert places[0] == places[1]


def test_other_bytes_are_downloaded_unchanged_and_never_shown(
    browser: Browser, stack: FakeStack, tmp_path: Path
) -> None:
    open_query(browser, stack, "SELECT raw FROM events ORDER BY ts")
    browser.ask("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path / "downloads"))
    click(browser, f"{cell(1, 1)} button")
    assert wait_for_download(tmp_path / "downloads", "raw.bin").read_bytes() == DOCUMENT
    assert browser.value("document.querySelector('#answer tbody :is(svg, canvas)')") is None


@pytest.mark.extended
def test_query_says_how_many_values_were_too_much_to_load(
    browser: Browser, stack: FakeStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(large_values, "VALUE_BYTES_MAX", 2000)
    open_query(browser, stack, "SELECT photo FROM events ORDER BY ts")
    assert "3 large values could not be loaded" in browser.value("document.querySelector('#answer').textContent")
    assert browser.value(f"document.querySelector({cell(2, 1)!r}).textContent") == "JPEG, 2,000 bytes"
