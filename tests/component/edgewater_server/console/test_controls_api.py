"""Who may use a control in the console, and what is refused."""

import asyncio
import logging
import time
from concurrent.futures import ThreadPoolExecutor
from threading import Event, Semaphore
from uuid import uuid4

import pytest
from starlette.testclient import TestClient

from edgewater_server.alarms.controls import requests
from edgewater_server.console.access import middleware
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.controls_api import ControlsApi, ControlsUser
from edgewater_server.console.device_data.device_list import DeviceListCache
from edgewater_server.console.devices import chart_lines
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from lake.commits import open_commits
from tests.component.edgewater_server.console.dashboards.test_routes import WORDS, save, sign_in
from tests.support.fakes.fake_controls import FakeControls
from tests.support.fakes.fake_stack import FakeStack
from tests.support.wait import DEADLINE_S


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    return tmp_path_factory.mktemp("controls")


@pytest.fixture(scope="module")
def service(directory):
    with FakeControls(directory) as fake:
        yield fake


@pytest.fixture(scope="module")
def page(directory, service):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
        set_password(directory, "anna", WORDS)
        for viewer in ("ella", "guest"):
            set_password(directory, viewer, WORDS, role="look")
        for customer in ("oak", "elm"):
            set_password(directory, customer, WORDS, devices=f"site={customer}")

        app = ConsoleApp(StatusPoller(directory)).app
        app.access = Authenticator(ConsoleUsers(directory))
        with TestClient(app, base_url="http://127.0.0.1:8088") as client:
            yield client


def read_controls(page, device="oak-well"):
    answer = page.get("/api/controls", params={"device": device}).raise_for_status().json()
    return {control["control"]: control for control in answer["controls"]}


def tap(page, headers=None, **changes):
    body = {"id": uuid4().hex, "control": "pump", "device": "oak-well", "value": "off", "revision": 0}
    return page.post("/api/do/control", json=body | {"shown_at": time.time()} | changes, headers=headers)


@pytest.mark.parametrize(
    ("user", "control", "status"),
    [("anna", "pump", 200), ("ella", "pump", 200), ("oak", "pump", 200), ("guest", "pump", 403), ("oak", "valve", 403)],
)
def test_editors_and_matching_viewers_may_use_a_control_and_each_try_is_logged(
    page, service, caplog, user, control, status
):
    sign_in(page, user)
    assert read_controls(page)[control]["may_use"] == (status == 200)
    earlier = len(service.requests)
    revision = read_controls(page)[control]["revision"]

    with caplog.at_level(logging.INFO, "edgewater.console.audit"):
        assert tap(page, control=control, value="on", revision=revision).status_code == status

    assert [request.user for request in service.requests[earlier:]] == ([user] if status == 200 else [])
    outcome = 'verdict="accepted" succeeded' if status == 200 else f"failed with status {status}"
    (line,) = [message for message in caplog.messages if "/api/do/control" in message]
    assert line.startswith(f"{user} at ")
    assert f'control="{control}" device="oak-well" value="on"' in line
    assert line.endswith(outcome)


def test_unseen_device_answers_like_an_unknown_one_although_users_matches(page, service):
    sign_in(page, "elm")
    earlier = len(service.requests)
    unseen, unknown = tap(page), tap(page, device="ash-well")

    assert (unseen.status_code, unseen.text.replace("oak", "ash")) == (404, unknown.text)
    assert read_controls(page) == {}
    assert list(read_controls(page, "elm-well")) == ["pump"]
    assert len(service.requests) == earlier


@pytest.mark.parametrize(("user", "sees_topic"), [("anna", True), ("guest", False), ("oak", False)])
def test_only_editors_see_the_topic_of_a_waiting_control(page, user, sees_topic):
    sign_in(page, user)
    assert ("estate/oak-well/set" in str(read_controls(page))) == sees_topic


def test_headline_is_what_the_device_reports_and_never_what_is_only_wanted(page):
    sign_in(page, "anna")
    headlines = {name: control["headline"] for name, control in read_controls(page).items()}
    assert headlines == {"heating": "19.5", "pump": "Unknown", "valve": "Off"}

    offline = read_controls(page, "elm-well")["pump"]
    assert (offline["headline"], offline["headline_note"]) == ("Offline", "last reported on")
    assert offline["text"].startswith("Offline, last reported on. Wanted off")
    assert offline["needs_attention"]


def test_limited_viewer_gets_no_names_of_users_and_no_rule_of_another_device(page):
    sign_in(page, "guest")
    controls = read_controls(page)
    assert "by anna until" in controls["heating"]["text"]
    assert "elm is dry" in controls["valve"]["text"]

    sign_in(page, "oak")
    text = str(read_controls(page))
    assert [word for word in ("anna", "elm", "el*") if word in text] == []
    assert page.get("/api/control-names").status_code == 403


@pytest.mark.parametrize(
    "changes",
    [
        {"value": True},
        {"value": 1},
        {"value": "toggle"},
        {"control": "heating", "value": 25.5},
        {"control": "heating", "value": "nan"},
        {"control": "heating", "value": "off"},
        {"value": "on", "shown_at": 1e300},
        {"id": ""},
        {"id": "x" * 5000},
        {"user": "anna"},
    ],
)
def test_invalid_request_is_not_stored(page, service, changes):
    sign_in(page, "oak")
    earlier = len(service.requests)
    assert tap(page, **changes).status_code == 400
    assert len(service.requests) == earlier


def test_request_needs_a_session_and_the_consoles_own_page(page):
    sign_in(page, "anna")
    assert tap(page, {"origin": "http://127.0.0.1:9"}).status_code == 403
    assert tap(page, {"sec-fetch-site": "cross-site"}).status_code == 403
    page.delete("/api/session")
    assert tap(page).status_code == 401


def test_stale_page_can_send_only_off_and_a_repeated_id_acts_once(page, service):
    sign_in(page, "oak")
    revision = read_controls(page)["pump"]["revision"]
    refused = tap(page, value="on", revision=revision, shown_at=time.time() - 60)
    assert (refused.status_code, refused.json()["error"]) == (409, "the page was out of date")

    for _ in range(2):
        assert tap(page, id="twice", shown_at=0).json() == {"verdict": "accepted"}
    assert read_controls(page)["pump"]["revision"] == revision + 1


def test_request_without_a_verdict_is_not_reported_as_accepted(page, monkeypatch):
    monkeypatch.setattr(requests, "VERDICT_TIMEOUT_S", 0)
    sign_in(page, "oak")
    response = tap(page)
    assert (response.status_code, response.json()) == (202, {"verdict": "pending"})
    assert not page.get("/api/controls", params={"device": "oak-well"}).json()["is_operated"]


def test_off_does_not_wait_behind_a_customers_queries(page, monkeypatch):
    started, release = Semaphore(0), Event()

    def query_slowly(*_):
        started.release()
        release.wait(2 * DEADLINE_S)
        return {}

    monkeypatch.setattr(chart_lines, "query_series", query_slowly)
    sign_in(page, "oak")
    with ThreadPoolExecutor(middleware.RUNNING_MAX + 1) as threads:
        try:
            for _ in range(middleware.RUNNING_MAX):
                threads.submit(page.get, "/api/series?device=oak-well&from=0&to=60")
                assert started.acquire(timeout=DEADLINE_S)
            assert threads.submit(tap, page).result(DEADLINE_S).status_code == 200
        finally:
            release.set()


def test_shared_panel_names_only_a_customers_own_targets(page):
    sign_in(page, "anna")
    panels = [{"kind": "controls", "controls": ["pump", "oak_gate"], "devices": "*-well"}]
    saved = save(page, {"version": 1, "name": "Wells", "shared": True, "panels": panels}).json()
    exported = page.get("/api/dashboard-export", params={"id": saved["id"]}).json()
    assert (exported["version"], exported["panels"][0]["controls"]) == (9, ["pump", "oak_gate"])
    (result,) = page.get("/api/dashboard-data", params={"id": saved["id"]}).json()["panels"]
    assert [target["device"] for target in result["targets"]] == ["elm-well", "new-well", "oak-well"]
    assert "oak_gate" in result["note"]

    sign_in(page, "elm")
    response = page.get("/api/dashboard-data", params={"id": saved["id"]})
    assert response.json()["panels"][0]["targets"] == [{"control": "pump", "device": "elm-well", "label": "elm-well"}]
    assert "oak" not in response.text


def test_silence_and_a_failing_function_change_only_the_words_of_a_card(tmp_path):
    with FakeControls(tmp_path), FakeStack(tmp_path) as stack, open_commits(tmp_path / "lake") as lake:
        api = ControlsApi(stack.watch, DeviceListCache(tmp_path), lake.snapshot, lambda: lake)

        def read_card(device, control, visible=None):
            answer = asyncio.run(api.describe(ControlsUser("oak", False, visible), [device], "UTC"))
            return next(card for card in answer["controls"] if card["control"] == control)

        before = read_card("oak-well", "heating")
        problem = "function relay: OSError: bus 7"
        stack.devices = [stack.device(name, silent=True, problem=problem) for name in ("oak-well", "elm-well")]
        stack.write()
        after = read_card("oak-well", "heating")

        changed = {key for key in before if before[key] != after[key]}
        assert changed == {"headline_note", "text", "is_silent", "function_error"}
        seen = time.strftime("%H:%M", time.gmtime(stack.devices[0]["seen_at"]))
        assert after["headline_note"].startswith("no message since ")
        assert after["headline_note"].endswith(seen)
        assert after["text"].startswith("19.5, no message since ")
        assert problem in after["function_error"]

        limited = read_card("oak-well", "heating", frozenset({"oak-well"}))
        assert (limited["is_silent"], limited["function_error"]) == (True, "The device reports an error.")
        assert read_card("elm-well", "pump")["headline_note"] == "last reported on"
