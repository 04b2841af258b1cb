"""The tracebacks on a device's page, in a stack without a controller."""

from pathlib import Path
from typing import Any

import pytest

from edgewater_server.console.devices import device_tracebacks
from edgewater_server.console.devices.device_tracebacks import fetch_tracebacks


def answer_with(monkeypatch: pytest.MonkeyPatch, *entries: dict[str, Any]) -> None:
    monkeypatch.setenv("EDGEWATER_GATEWAY__URL", "http://127.0.0.1:1")
    monkeypatch.setattr(device_tracebacks, "fetch_device_log", lambda *_: list(entries))


def test_newest_traceback_comes_first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    answer_with(monkeypatch, {"at": 1, "text": "old", "traceback": "a"}, {"at": 2, "text": "new", "traceback": "b"})
    assert [entry.text for entry in fetch_tracebacks(tmp_path, "pump-7")["tracebacks"]] == ["new", "old"]


def test_log_of_an_older_agent_is_not_passed_on(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    answer_with(monkeypatch, {"id": "ab-1", "at": 1, "text": "INFO agent pump-7 runs"})
    answer = fetch_tracebacks(tmp_path, "pump-7")
    assert answer["tracebacks"] == []
    assert "too old to keep tracebacks" in answer["problem"]


def test_missing_gateway_is_named(tmp_path: Path) -> None:
    assert fetch_tracebacks(tmp_path, "pump-7")["problem"].startswith("no gateway is running")
