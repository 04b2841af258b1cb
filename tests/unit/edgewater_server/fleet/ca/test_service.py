"""Test the main loop of `edgewater ca serve`."""

import sqlite3
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest

from edgewater.status.status_file import StatusFile, read_status
from edgewater_server.fleet.ca import service
from edgewater_server.fleet.ca.authority import AUTHORITY_LIFE_S
from edgewater_server.fleet.ca.local_certificates import CertificateFolders
from tests.support.fakes.identities import DAY_S, TestedAuthority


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

    monkeypatch.setattr("edgewater_server.fleet.ca.service._STATUS_INTERVAL_S", 0.001)
    monkeypatch.setattr(service, CertificateFolders.__name__, lambda _: SimpleNamespace(refresh=refresh))
    monkeypatch.setattr(service, "CLEANUP_INTERVAL_S", 0)
    monkeypatch.setattr(service, "publish_hosts", Mock(side_effect=OSError("the disk is full")))
    delete_expired = Mock(side_effect=sqlite3.OperationalError("database or disk is full"))
    store = SimpleNamespace(setting=lambda _: "0", delete_expired=delete_expired)
    authority = SimpleNamespace(store=store, describe_coming_expiry=lambda _: "")
    service._refresh_until_stopped(cast("Any", authority), StatusFile(tmp_path, "ca"), "https://ca", ended)
    assert len(looks) == delete_expired.call_count == 3
    status = read_status(tmp_path, "ca")
    assert status is not None
    assert (status["state"], status["alarms"]) == ("stopped", ["mqtt/ cannot be written"])


def test_last_year_of_the_ca_is_an_alert_until_it_is_replaced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ca = TestedAuthority(tmp_path)
    end_s = ca.now_s + AUTHORITY_LIFE_S

    def list_conditions(days_left: int) -> list[tuple[str, str]]:
        monkeypatch.setattr(service, "time", SimpleNamespace(time=lambda: end_s - days_left * DAY_S, monotonic=float))
        status, stopping = Mock(), Mock(**{"wait.side_effect": [False, True]})
        service._refresh_until_stopped(ca.authority, status, "https://ca", stopping)
        running = status.write.call_args_list[0].args[0]
        return [(condition.level, condition.text) for condition in running.find_warnings("ca")]

    assert list_conditions(days_left=366) == []
    ((level, text),) = list_conditions(days_left=364)
    assert level == "alert"
    assert "the CA expires on" in text
    assert "edgewater ca rotate" in text

    ca.authority.rotate(end_s - 300 * DAY_S, force=True)
    assert list_conditions(days_left=300) == [(level, text)], "the old CA still issues the certificates"
    ca.authority.rotate(end_s - 299 * DAY_S, force=True)
    assert list_conditions(days_left=299) == []
