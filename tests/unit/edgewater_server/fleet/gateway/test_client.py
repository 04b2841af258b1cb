"""Test how clients find the gateway."""

import pytest

from edgewater.errors import StopError
from edgewater.status.services import GatewayStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.fleet.gateway.client import create_connection, find_gateway_url


def test_url_in_the_environment_wins_over_the_gateway_in_the_directory(tmp_path, monkeypatch):
    (tmp_path / "run").mkdir()
    StatusFile(tmp_path / "run", "gateway").write(GatewayStatus(url="http://127.0.0.1:8090"))
    assert find_gateway_url(tmp_path) == "http://127.0.0.1:8090"
    monkeypatch.setenv("EDGEWATER_GATEWAY__URL", "https://gateway.test:8090")
    assert find_gateway_url(tmp_path) == find_gateway_url(tmp_path / "missing") == "https://gateway.test:8090"


def test_malformed_url_is_reported_as_such():
    with pytest.raises(StopError, match="is not a gateway's URL"):
        create_connection("http://127.0.0.1:port", None, 1.0, "--identity")
