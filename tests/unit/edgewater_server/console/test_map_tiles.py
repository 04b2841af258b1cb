"""The setting that names a tile server, and what it lets the pages load."""

import pytest
from starlette.testclient import TestClient

from edgewater.errors import SettingsError
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.map_tiles import parse_map_tiles
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.operations.check.settings import check_settings
from edgewater_server.stack_files.console_settings import ConsoleSettings


@pytest.mark.parametrize(
    ("url", "page", "sources"),
    [
        ("", "dashboard", "'self'"),
        (
            "https://tiles.invalid:8443/{z}/{x}/{y}{r}.png?key=a;b",
            "dashboard",
            "'self' data: https://tiles.invalid:8443",
        ),
        ("https://tiles.invalid/{z}/{x}/{-y}.png", "devices", "'self'"),
    ],
)
def test_only_a_dashboard_may_load_images_and_only_from_the_named_origin(tmp_path, url, page, sources):
    console = ConsoleApp(StatusPoller(tmp_path), map_tiles=parse_map_tiles(ConsoleSettings(map_tiles=url)))
    headers = TestClient(console.app, base_url="http://127.0.0.1").get(f"/{page}.html").headers
    (policy,) = headers.get_list("content-security-policy")
    assert f"; img-src {sources}; connect-src 'self';" in policy


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("https://{s}.tiles.invalid/{z}/{x}/{y}.png", "one server"),
        ("https://tiles.invalid/", "not an address of tiles"),
        ("tiles.invalid/{z}/{x}/{y}.png", "not an address of tiles"),
        ("https://anna:hidden@tiles.invalid/{z}/{x}/{y}.png", "without a user"),
        ("https://tiles.invalid; script-src */{z}/{x}/{y}.png", "not an address of tiles"),
        ("https://tiles.invalid/{z}/{x}/{y}.png?key={apikey}", "other placeholder"),
    ],
)
def test_invalid_address_is_refused_without_being_quoted(url, message):
    with pytest.raises(SettingsError, match=message) as raised:
        parse_map_tiles(ConsoleSettings(map_tiles=url))
    assert "invalid/" not in str(raised.value)


def test_check_warns_of_tiles_without_a_credit_until_its_advice_is_followed(tmp_path):
    file = tmp_path / "edgewater.toml"
    file.write_text("[console]\n")
    assert check_settings(file, "").findings.warnings == []

    settings = '[console]\nmap_tiles = "https://tiles.invalid/{z}/{x}/{y}.png?key=hidden"\n'
    file.write_text(settings)
    findings = check_settings(file, "").findings
    (warning,) = findings.warnings
    assert warning.startswith(f"{file}:2: ")
    assert ("hidden" in warning, findings.errors) == (False, [])

    file.write_text(settings + 'map_attribution = "Tiles by Example"\n')
    findings = check_settings(file, "").findings
    assert (findings.warnings, findings.errors) == ([], [])
