"""Test the main loop of `edgewater ca serve`."""

from __future__ import annotations

import sqlite3
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest

from edgewater.status.status_file import StatusFile, read_status
from edgewater_server.ca import service
from edgewater_server.ca.local_certificates import CertificateFolders


def test_service_refreshes_folders_until_stopped_and_reports_problems(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    looks: list[int] = []
    ended = threading.Event()

    def refresh(now_s: int, *, report_revoked: bool) -> list[str]:
        assert report_revoked
        looks.append(now_s)
        if len(looks) == 3:
            ended.set()
        return ["mqtt/ cannot be written"]

    monkeypatch.setattr("edgewater_server.ca.service._STATUS_INTERVAL_S", 0.001)
    monkeypatch.setattr(service, CertificateFolders.__name__, lambda _: SimpleNamespace(refresh=refresh))
    monkeypatch.setattr(service, "CLEANUP_INTERVAL_S", 0)
    delete_expired = Mock(side_effect=sqlite3.OperationalError("database or disk is full"))
    authority = SimpleNamespace(store=SimpleNamespace(setting=lambda _: "0", delete_expired=delete_expired))
    service._refresh_until_stopped(cast("Any", authority), StatusFile(tmp_path, "ca"), "https://ca", ended)
    assert len(looks) == delete_expired.call_count == 3
    status = read_status(tmp_path, "ca")
    assert status is not None
    assert (status["state"], status["alarms"]) == ("stopped", ["mqtt/ cannot be written"])
