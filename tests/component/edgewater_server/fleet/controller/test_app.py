"""The HTTPS API and its client, over TLS on loopback."""

import asyncio
import contextlib
import http.client
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from edgewater.errors import RejectError, RetryError, StopError
from edgewater.tls.identity import client_context, server_context
from edgewater_server.fleet.controller.api_types import ConfigRequest, DeployRequest
from edgewater_server.fleet.controller.app import ControllerApp
from edgewater_server.fleet.controller.client import ControllerClient, find_console_client, find_controller
from edgewater_server.fleet.controller.registry import RegistryWatcher
from edgewater_server.serving.listener import open_listener
from edgewater_server.serving.web_server import WebServer
from tests.support.data.certificates import Authority
from tests.support.fakes.controlled_fleet import NAME, ControlledFleet, build_release


def serve(fleet: ControlledFleet, act: Callable[[str], Any], identity: Path | None = None) -> None:
    """Serve the API while `act` runs in another thread with its URL."""

    async def run() -> None:
        watcher = RegistryWatcher(str(fleet.directory / "no-lake"))
        watcher.registry = fleet.registry
        app = ControllerApp(fleet.state, watcher, lambda device, after: [{"text": f"{device} {after}"}])
        server = WebServer(app, server_context(identity or fleet.identity), 1)
        with open_listener("127.0.0.1", 0) as listener:
            url = f"https://127.0.0.1:{listener.getsockname()[1]}"
            serving = asyncio.create_task(server.serve([listener]))
            try:
                await asyncio.to_thread(act, url)
            finally:
                server.should_exit = server.force_exit = True
                await serving

    asyncio.run(run())


def connect(fleet: ControlledFleet, url: str, name: str) -> ControllerClient:
    return ControllerClient(url, fleet.authority.identity(fleet.directory / "clients" / name, name))


def request(url: str, context: ssl.SSLContext, method: str, path: str, **options: Any) -> int:
    with contextlib.closing(http.client.HTTPSConnection(url.removeprefix("https://"), context=context)) as connection:
        connection.request(method, path, **options)
        return connection.getresponse().status


def test_user_uploads_deploys_and_reads_everything_but_secrets(fleet, tmp_path):
    release, files = build_release("v1" * 100_000)

    def act(url: str) -> None:
        client = connect(fleet, url, "user:anna")
        assert [device.device for device in client.list_targets(NAME, "site=north")] == ["north-1", "north-2"]
        assert client.find_missing_files([*files]) == [*files]
        for digest, content in files.items():
            (tmp_path / "upload").write_bytes(content)
            client.upload_file(digest, tmp_path / "upload")
        assert client.read_manifest(release) == files[release]
        client.deploy(NAME, DeployRequest(release=release, to="site=north", now=True))
        client.configure(NAME, ConfigRequest(values={"limit": 85}, secrets={"key": "correct-horse"}))
        assert client.pause(NAME, by="somebody else").reason == "paused by anna"
        assert client.resume(NAME).state == "running"
        assert [(value.key, value.value) for value in client.get_config(NAME)] == [("key", None), ("limit", 85)]
        assert client.get_history(NAME)[0].change == "limit=85, secret key for all"
        assert client.list_deployments()[0].states == {"updating": 2}
        assert client.get_device("north-1").deployments[0].desired == 1
        assert client.get_logs("north-1", "7") == [{"text": "north-1 7"}]
        assert len(client.remove(NAME).devices) == 2
        with pytest.raises(RejectError, match="there is no deployment 'boilr'; there are boiler"):
            client.get_deployment("boilr")

    serve(fleet, act)


def test_console_may_read_pause_and_undo_but_not_change(fleet):
    fleet.deploy("v1", to="all", now=True)
    release = fleet.upload("v2")
    fleet.deploy("v2")

    def act(url: str) -> None:
        client = connect(fleet, url, "service:console")
        for forbidden in (
            lambda: client.deploy(NAME, DeployRequest(release=release)),
            lambda: client.configure(NAME, ConfigRequest(values={"limit": 1})),
            lambda: client.remove(NAME),
            lambda: client.roll_back(NAME, 1),
            lambda: client.upload_file(release, b""),
            lambda: client.read_manifest(release),
            lambda: client.get_logs("north-1"),
        ):
            with pytest.raises(RejectError, match="the console may only"):
                forbidden()
        with pytest.raises(RejectError, match="too old to keep tracebacks"):
            client.get_tracebacks("north-1")  # The answer is a whole log, which the console may not read.
        assert client.pause(NAME, by="ben", seen=2).state == "paused"
        client.roll_back(NAME, by="ben", seen=2)
        assert client.get_history(NAME)[0].user == "ben (console)"

    serve(fleet, act)


def test_rollback_does_not_wait_for_a_hanging_lake(fleet, monkeypatch):
    monkeypatch.setattr("edgewater_server.fleet.controller.app.REGISTRY_TIMEOUT_S", 0.0)
    monkeypatch.setattr(RegistryWatcher, "refresh", lambda *_: asyncio.Event().wait())
    fleet.deploy("v1", to="all")
    serve(fleet, lambda url: connect(fleet, url, "user:anna").roll_back(NAME))
    fleet.run()
    assert fleet.get_sources() == {}


def test_caller_without_a_users_certificate_is_refused(fleet):
    def act(url: str) -> None:
        for name in ("north-1", "service:bridge", "service:controller", "host:b", "user"):
            with pytest.raises(RejectError, match="may not use the controller"):
                connect(fleet, url, name).list_deployments()
        foreign = Authority().identity(fleet.directory / "foreign", "user:anna", trusts=fleet.authority)
        with pytest.raises(RetryError):
            ControllerClient(url, foreign).list_deployments()
        anonymous = ssl.create_default_context(cafile=fleet.identity / "authorities.pem")
        anonymous.verify_flags = ssl.VERIFY_DEFAULT
        with pytest.raises((ssl.SSLError, ConnectionError)) as failure:
            request(url, anonymous, "GET", "/v1/deployments")
        assert not isinstance(failure.value, ssl.SSLCertVerificationError)

    serve(fleet, act)


def test_invalid_requests_and_web_pages_are_refused(fleet):
    def act(url: str) -> None:
        context = client_context(connect(fleet, url, "user:anna").identity)
        config = f"/v1/deployments/{NAME}/config"
        assert request(url, context, "GET", "/v1/deployments", headers={"Origin": "https://example.test"}) == 403
        assert request(url, context, "GET", "/v1/files/../controller.sqlite") == 404
        assert request(url, context, "GET", "/v1/releases/controller.sqlite") == 400
        assert request(url, context, "POST", config, body=b"[" * 100_000) == 400
        assert request(url, context, "POST", config, body=b'{"values": {"a": 1}, "later_option": 1}') == 400
        assert request(url, context, "POST", "/v1/deployments/.x/config", body=b'{"values": {"a": 1}}') == 400

    serve(fleet, act)
    assert fleet.state.deployments == {}


def test_client_explains_a_path_in_place_of_a_name_and_text_that_is_not_utf_8(fleet):
    def act(url: str) -> None:
        client = connect(fleet, url, "user:anna")
        with pytest.raises(RejectError, match="deployment name 'new/boiler' is not allowed"):
            client.get_deployment("new/boiler")
        with pytest.raises(RejectError, match="not UTF-8"):
            client.configure(NAME, ConfigRequest(secrets={"s\udcfcd": "x"}))
        assert client.list_targets(NAME, "site=s\udcfcd") == []

    serve(fleet, act)


def test_client_sends_nothing_to_another_service_of_the_same_host(fleet):
    def act(url: str) -> None:
        with pytest.raises(StopError, match="is for 'service:mqtt', not service:controller"):
            connect(fleet, url, "user:anna").configure(NAME, ConfigRequest(secrets={"key": "correct-horse"}))

    serve(fleet, act, fleet.authority.identity(fleet.directory / "broker", "service:mqtt"))
    assert fleet.state.deployments == {}


def test_login_is_not_used_in_place_of_a_stopped_local_controller(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    with pytest.raises(StopError, match="you have not logged in"):
        find_controller(tmp_path / "data")
    login = Authority().identity(tmp_path / "edgewater/login", "user:anna")
    (login / "controller.url").write_text("https://server.test:8444\n", "utf-8")
    assert find_controller(tmp_path / "data").url == "https://server.test:8444"
    (tmp_path / "data/identities/local").mkdir(parents=True)
    with pytest.raises(StopError, match="is not running"):
        find_controller(tmp_path / "data")


def test_commands_and_console_find_a_controller_elsewhere_in_the_environment(tmp_path, monkeypatch):
    authority = Authority()
    local = authority.identity(tmp_path / "identities/local", "user:local")
    console = authority.identity(tmp_path / "identities/console", "service:console")
    assert find_console_client(tmp_path) is None
    monkeypatch.setenv("EDGEWATER_CONTROLLER__URL", "https://controller.test:8444")
    clients = find_controller(tmp_path), find_console_client(tmp_path)
    assert [(client.url, client.identity) for client in clients] == [
        ("https://controller.test:8444", identity) for identity in (local, console)
    ]
