"""Test the routes of the page Deployments, and who may use them."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from starlette.testclient import TestClient

from edgewater.errors import RejectError, RetryError
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from tests.support.fakes.fake_controller import install_fake_controller

PASSWORD = "plum kettle north"  # noqa: S105 - test data
CHANGE = {"deployment": "boiler", "revision": 4}


@pytest.fixture
def page(tmp_path: Path) -> Iterator[TestClient]:
    app = ConsoleApp(StatusPoller(tmp_path)).app
    app.access = Authenticator(ConsoleUsers(tmp_path))
    with TestClient(app, base_url="http://127.0.0.1:8088") as client:
        yield client


@pytest.fixture
def controller(monkeypatch: pytest.MonkeyPatch) -> Any:
    return install_fake_controller(monkeypatch)


def test_routes_tell_a_stack_without_a_controller_from_one_whose_controller_has_stopped(
    page: TestClient, tmp_path: Path
) -> None:
    assert page.get("/api/deployments").json() == {"controller": "none", "deployments": []}
    (tmp_path / "identities" / "console").mkdir(parents=True)
    assert page.get("/api/deployments").json() == {"controller": "stopped", "deployments": []}
    assert page.get("/api/device-deployments?id=pump-1").json() is None
    for response in (page.get("/api/deployment?name=boiler"), page.post("/api/do/pause", json=CHANGE)):
        assert response.status_code == 503
        assert response.json()["error"].startswith("the controller is not running")


def test_controller_is_not_asked_about_a_name_that_no_agent_can_have(page: TestClient, controller: Any) -> None:
    assert page.get("/api/device-deployments?id=pump-1").json()["deployments"][0]["desired"] == 4
    assert page.get("/api/device-deployments", params={"id": "attic / north"}).json() is None
    controller.get_device.assert_called_once_with("pump-1")


@pytest.mark.usefixtures("controller")
def test_large_deployment_lists_devices_that_need_attention_first_and_counts_the_rest(page: TestClient) -> None:
    details = page.get("/api/deployment?name=weather").json()
    assert (details["devices"][0]["device"], details["devices"][0]["state"]) == ("pump-151", "offline")
    assert (len(details["devices"]), details["device_count"]) == (100, 151)
    assert [entry["revision"] for entry in details["history"]] == list(range(25, 5, -1))
    assert details["revision_count"] == 25


@pytest.mark.parametrize(("action", "method"), [("pause", "pause"), ("resume", "resume"), ("rollback", "roll_back")])
def test_only_an_editor_changes_a_rollout_and_the_controller_learns_the_name_and_the_displayed_revision(
    controller: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, action: str, method: str
) -> None:
    monkeypatch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
    set_password(tmp_path, "anna", PASSWORD)
    set_password(tmp_path, "guest", PASSWORD, "look")
    app = ConsoleApp(StatusPoller(tmp_path)).app
    app.access = Authenticator(ConsoleUsers(tmp_path))
    with TestClient(app, base_url="http://127.0.0.1:8088") as page:
        assert page.get("/api/deployments").status_code == 401
        assert page.post(f"/api/do/{action}", json=CHANGE).status_code == 401
        page.post("/api/session", json={"name": "guest", "password": PASSWORD})
        assert len(page.get("/api/deployments").json()["deployments"]) == 4
        assert page.post(f"/api/do/{action}", json=CHANGE).status_code == 403
        page.post("/api/session", json={"name": "anna", "password": PASSWORD})
        assert page.post(f"/api/do/{action}", json=CHANGE, headers={"sec-fetch-site": "cross-site"}).status_code == 403
        assert page.post(f"/api/do/{action}", json=CHANGE).status_code == 200
    getattr(controller, method).assert_called_once_with("boiler", by="anna", seen=4)


@pytest.mark.parametrize("body", [b"", b'{"deployment": "boiler"}', b'{"deployment": "boiler", "revision": null}'])
def test_change_without_the_displayed_revision_is_rejected(page: TestClient, controller: Any, body: bytes) -> None:
    response = page.post("/api/do/rollback", content=body)
    assert (response.status_code, response.json()["error"].split(":")[0]) == (400, "invalid change request")
    controller.roll_back.assert_not_called()


@pytest.mark.parametrize(("error", "status"), [(RejectError("it is complete"), 400), (RetryError("it is away"), 503)])
def test_reason_of_the_controller_reaches_the_page(
    page: TestClient, controller: Any, error: Exception, status: int
) -> None:
    controller.pause.side_effect = error
    response = page.post("/api/do/pause", json=CHANGE)
    assert (response.status_code, response.json()) == (status, {"error": str(error)})
