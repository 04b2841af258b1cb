"""Add a map and a table in a real browser, and look at them as an editor and as a customer."""

import math
import threading
import time
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pyarrow as pa
import pytest

from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.map_tiles import parse_map_tiles
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from edgewater_server.stack_files.console_settings import ConsoleSettings
from lake.commits import open_commits
from stream_jobs.engine.registration import register_job
from tests.e2e.console.plant import register, write_points
from tests.e2e.console.test_console_customers import PASSWORD, select_option, sign_in
from tests.e2e.console.test_console_dashboards import (
    LAPTOP,
    MARKUP,
    PHONE,
    call,
    choose,
    create,
    find_centre,
    list_texts,
    open_dashboard,
    open_editor,
    save,
)
from tests.e2e.console.test_console_states import click, wait_for_text
from tests.support.data.registered_jobs import add_step, build_job
from tests.support.fakes.fake_stack import FakeStack
from tests.support.services.browser import wait_for_download

TILE = b'<svg xmlns="http://www.w3.org/2000/svg" width="256" height="256"><circle r="200" fill="#dec"/></svg>'
TRIPS = {"kind": "table", "title": "Trips", "stream": "trips", "columns": ["cost", "driver", "ended_at"]}
LIST_REQUESTS = "performance.getEntriesByType('resource').map(({ name }) => name)"
COUNT_MARKUP = "document.querySelectorAll('main b, main img:not(.leaflet-tile)').length"


def write_drive(directory, device, longitude, end_s):
    """Write half a circle with a fix every 10 s, and a pause in it."""
    fixes = [
        (end_s - 10 * step - (1800 if step > 120 else 0), step / 60) for step in range(200) if not 100 < step <= 120
    ]
    write_points(directory, device, "latitude", [(at, -16.8 + math.sin(angle) / 20) for at, angle in fixes])
    longitudes = [(at, (longitude + math.cos(angle) / 20 + 180) % 360 - 180) for at, angle in fixes]
    write_points(directory, device, "longitude", longitudes)


@pytest.fixture
def stack(tmp_path, browser):
    """Serve two vans, one of which crosses the antimeridian, and a depot."""
    now_s = int(time.time())
    write_drive(tmp_path, "oak-van", 180, now_s)
    write_drive(tmp_path, "elm-van", 179.85, now_s - 7200)
    depot = {"site": "oak", "name": "Depot", "position": "-16.83,-179.9"}
    register(tmp_path, {"oak-van": {"site": "oak", "name": MARKUP, "cost.unit": "EUR"}, "oak-depot": depot})

    times = [datetime.fromtimestamp(now_s - 3600 * hours, UTC) for hours in range(5)]
    trips = [
        {"device": "oak-van", "ts": times[2], "ended_at": times[1], "cost": 1234.56, "driver": MARKUP, "margin": 7},
        {"device": "elm-van", "ts": times[3], "ended_at": times[2], "cost": 8.0, "driver": "Eve", "margin": 7},
        {"device": "oak-van", "ts": times[4], "ended_at": times[3], "cost": 0.1 + 0.2, "driver": "Ben", "margin": 7},
    ]
    alarm = {"alarm": 1, "device": "oak-van", "rule": "speed", "text": f"{MARKUP} is too fast", "severity": "critical"}
    alarm |= {"changed_at": times[0], "since": times[0], "state": "raised", "kind": "limit"}
    with open_commits(tmp_path / "lake") as commits:
        commits.write({"trips": pa.Table.from_pylist(trips), ALARMS: pa.Table.from_pylist([alarm], SCHEMA)})
        register_job(commits, add_step(build_job("billing", "view", costs="SELECT cost FROM trips"), "trips"))

    with FakeStack(tmp_path) as fake_stack:
        yield fake_stack
        # Unsaved changes would keep the next test from navigating.
        browser.value("window.confirm = () => true; $('#cancel')?.click()")


@pytest.fixture
def tile_server():
    """Serve one tile at every address, and keep the headers of the requests."""
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            requests.append(self.headers)
            if self.path.startswith("/missing"):
                self.send_error(404)
                return
            self.send_response(200)
            self.send_header("content-type", "image/svg+xml")
            self.end_headers()
            self.wfile.write(TILE)

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}", requests
        server.shutdown()
        thread.join()


def set_tiles(stack, url):
    settings = ConsoleSettings(map_tiles=url + "/{z}/{x}/{y}.svg", map_attribution=f"© {MARKUP}")
    stack.console.map_tiles = parse_map_tiles(settings)


def open_both(browser, stack, identifier, size):
    open_dashboard(browser, stack, identifier, size)
    browser.until("$('.leaflet-tooltip') && $('.panel tbody') !== null")
    assert browser.value("document.documentElement.scrollWidth") <= size[0]
    assert browser.value("$('.leaflet-container').offsetHeight") > 250
    if size == PHONE:
        assert browser.value("$('[data-kind=table] .content').scrollWidth") <= size[0]


def tap(browser, element):
    point = find_centre(browser, element)
    for kind in ("mousePressed", "mouseReleased"):
        browser.ask("Input.dispatchMouseEvent", type=kind, button="left", clickCount=1, **point)


def test_editor_adds_both_panels_and_no_request_leaves_the_console(browser, stack, tmp_path):
    open_editor(browser, stack, create(stack, {"kind": "alarms", "width": 12, "height": 1}))
    assert "leaflet" not in str(browser.value(LIST_REQUESTS))

    click(browser, "#add")
    choose(browser, "#panel-form", "Map")
    wait_for_text(browser, ".preview", "Depot")
    assert browser.value("$('#panel-form .choice').scrollWidth <= $('#panel-form .fields').offsetWidth")
    browser.picture(tmp_path / "panels-editor-map-form.png")
    click(browser, "#panel-form .bar > button.main")

    click(browser, "#add")
    choose(browser, "#panel-form", "Table")
    wait_for_text(browser, "#source", "trips (job billing)")
    select_option(browser, "#source", "trips (job billing)")
    for column in TRIPS["columns"]:
        choose(browser, ".chips", column)
        wait_for_text(browser, ".preview thead", column.replace("_", " "))
    browser.picture(tmp_path / "panels-editor-table-form.png")
    click(browser, "#panel-form .bar > button.main")

    document = save(browser, stack)
    assert (document["version"], document["panels"][2]["columns"]) == (9, TRIPS["columns"])
    wait_for_text(browser, "[data-kind=map] .notes", "set map_tiles")
    browser.until("$('.leaflet-tooltip') && $('.panel tbody') !== null")
    assert list_texts(browser, "td.number > [title]") == ["1,234.56 EUR", "8.00", "0.30 EUR"]
    assert list_texts(browser, "[data-kind=map] .legend a") == [MARKUP, "Depot", "elm-van"]
    assert "2 h" in list_texts(browser, "[data-kind=map] .legend .age")[-1]
    # Across the antimeridian, the view would otherwise be that of the whole world.
    assert list_texts(browser, ".leaflet-control-scale-line")[0] in ("3 km", "5 km", "10 km")
    browser.picture(tmp_path / "panels-editor-wide.png")

    browser.value("$('.map-track').dispatchEvent(new MouseEvent('click', { bubbles: true }))")
    wait_for_text(browser, ".leaflet-popup", MARKUP)

    assert [url for url in browser.value(LIST_REQUESTS) if not url.startswith(f"{stack.url}/")] == []
    assert (browser.value(COUNT_MARKUP), browser.errors) == (0, [])

    open_both(browser, stack, browser.value("new URLSearchParams(location.search).get('id')"), PHONE)
    browser.picture(tmp_path / "panels-editor-phone.png")


def test_customer_sees_their_own_devices_on_tiles_and_downloads_the_table(
    browser, stack, tile_server, tmp_path, monkeypatch
):
    tiles_url, tile_requests = tile_server
    set_tiles(stack, tiles_url)
    document = {"version": 9, "name": "Vans", "shared": True, "panels": [{"kind": "map", "height": 3}, TRIPS]}
    identifier = call(stack, "do/save-dashboard", {"dashboard": document})["id"]
    monkeypatch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
    set_password(tmp_path, "oak", PASSWORD, devices="site=oak")
    stack.console.app.access = Authenticator(ConsoleUsers(tmp_path))
    sign_in(browser, stack, "oak")

    for name, size in {"phone": PHONE, "wide": LAPTOP}.items():
        open_both(browser, stack, identifier, size)
        browser.until("$('.leaflet-tile-loaded') !== null")
        assert sorted(list_texts(browser, ".leaflet-tooltip")) == [MARKUP, "Depot"]
        browser.picture(tmp_path / f"panels-customer-{name}.png")

        tap(browser, "[...document.querySelectorAll('.map-marker')].at(-1)")
        wait_for_text(browser, ".leaflet-popup", f"{MARKUP} is too fast")
        wait_for_text(browser, ".leaflet-popup", "-16.800000, -179.950000")
        assert browser.value("$('.leaflet-popup-content').offsetWidth") > 150
        browser.picture(tmp_path / f"panels-customer-{name}-popup.png")
        page = browser.value("$('main').innerHTML")
        assert [word for word in ("elm", "Eve", "trips", ">margin") if word in page] == []
        assert (browser.value(COUNT_MARKUP), browser.errors) == (0, [])
    assert list_texts(browser, ".attribution") == [f"© {MARKUP}"]
    assert {headers["referer"] for headers in tile_requests} == {f"{stack.url}/"}

    # A refresh moves the marker, and keeps the user's zoom and the popup.
    click(browser, ".leaflet-control-zoom-out")
    browser.until("$('.map-fit') !== null")
    zoomed = list_texts(browser, ".leaflet-control-scale-line")
    at_s = time.time()
    write_points(tmp_path, "oak-van", "latitude", [(at_s, -16.81)])
    write_points(tmp_path, "oak-van", "longitude", [(at_s, -179.94)])
    wait_for_text(browser, ".leaflet-popup", "-16.810000, -179.940000")
    assert list_texts(browser, ".leaflet-control-scale-line") == zoomed
    click(browser, ".map-fit")
    browser.until("$('.map-fit') === null")
    assert list_texts(browser, ".leaflet-control-scale-line") != zoomed

    browser.ask("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path / "downloads"))
    click(browser, "#download")
    wait_for_text(browser, "#downloading select", "Trips")
    select_option(browser, "#downloading select", "Trips")
    choose(browser, "#downloading", "CSV")
    header, *rows = wait_for_download(tmp_path / "downloads", "vans-trips-*.csv").read_text("utf-8-sig").splitlines()
    assert (header.replace('"', ""), len(rows)) == ("ts,device,cost (EUR),driver,ended_at,label", 2)

    set_tiles(stack, f"{tiles_url}/missing")
    open_both(browser, stack, identifier, LAPTOP)
    wait_for_text(browser, "[data-kind=map] .notes", "background map could not be loaded")
