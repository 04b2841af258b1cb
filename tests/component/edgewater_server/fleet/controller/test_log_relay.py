"""What a user is told when the gateway does not return a device's log."""

import io
import json
from unittest.mock import Mock

import pytest

from edgewater.errors import RejectError, RetryError
from edgewater_server.fleet.controller import log_relay


class Response(io.BytesIO):
    status = 0


@pytest.mark.parametrize(
    ("status", "reason", "error_type", "text"),
    [
        (403, "no rule of [[calls]] lets service:controller call @logs", RejectError, 'rule with function = "@logs"'),
        (503, "pump-7 is offline", RetryError, "^pump-7 is offline$"),
    ],
)
def test_only_a_missing_rule_is_answered_with_the_rule(tmp_path, monkeypatch, status, reason, error_type, text):
    response = Response(json.dumps({"error": reason}).encode())
    response.status = status
    monkeypatch.setattr(log_relay, "create_connection", lambda *_: Mock(getresponse=lambda: response))
    with pytest.raises(error_type, match=text):
        log_relay.fetch_device_log("https://gateway.test", tmp_path, "pump-7", "")


def test_response_that_is_not_json_names_the_gateway(tmp_path, monkeypatch):
    monkeypatch.setattr(log_relay, "create_connection", lambda *_: Mock(getresponse=lambda: Response(b"<html>")))
    with pytest.raises(RetryError, match=r"request to the gateway https://gateway\.test failed"):
        log_relay.fetch_device_log("https://gateway.test", tmp_path, "pump-7", "")
