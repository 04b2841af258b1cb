"""Test what the senders of an import's devices share."""

import ssl
from pathlib import Path

import pytest

from edge_agent import connection_factory
from edge_agent.file_import.device_senders import DeviceSenderPool
from edge_agent.settings import AgentSettings
from edgewater.system.clock import ManualClock


def test_the_cas_are_loaded_once_for_all_devices(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    contexts = []

    def create_context(_service: str) -> ssl.SSLContext:
        contexts.append(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
        return contexts[-1]

    monkeypatch.setattr(connection_factory, "create_anonymous_context", create_context)
    pool = DeviceSenderPool(tmp_path, AgentSettings(mqtt="mqtts://127.0.0.1:1"), 30.0, ManualClock())

    for device in ("pump", "tank", "well"):
        pool.open(device)
    pool.close_all()

    assert len(contexts) == 1
