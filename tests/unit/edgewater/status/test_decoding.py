"""Reading statuses of every kind, including odd ones."""

from pathlib import Path

import pytest

from edgewater.status.base import Status
from edgewater.status.decoding import load_status, parse_status
from edgewater.status.kinds import SERVICE_KINDS
from edgewater.status.status_file import StatusFile


@pytest.mark.parametrize("status_type", [service.status_type for service in SERVICE_KINDS])
def test_status_is_read_as_its_kind_whatever_the_service_is_called(tmp_path: Path, status_type: type[Status]) -> None:
    StatusFile(tmp_path, "my-devices", is_service=False).write(status_type(waiting_for="caf\udce9.py"))

    status = load_status(tmp_path, "my-devices", Status)

    assert (type(status), status.waiting_for, status.unreadable) == (status_type, "caf\udce9.py", None)


def test_kind_of_a_later_release_is_read_with_the_common_fields() -> None:
    status = parse_status("bridge", {"kind": "exporter", "pid": 7, "waiting_for": "a token", "durable_rows": 1})
    assert status == Status(pid=7, waiting_for="a token")


def test_state_of_a_later_release_is_kept() -> None:
    status = parse_status("bridge", {"kind": "bridge", "state": "paused"})
    assert (status.state, status.unreadable) == ("paused", None)


def test_invalid_values_are_reported_and_the_rest_is_kept() -> None:
    devices = [{"device": "a", "seen_at": float("nan"), "rows": 1}, 7, {"device": "b"}]

    status = parse_status("bridge-devices", {"devices": devices, "known": 2, "silent": 10**400, "\ud800": 1})

    assert (status.known, status.silent, status.devices) == (2, 0, [{"device": "a", "rows": 1}, {"device": "b"}])
    assert "$.devices[0].seen_at" in status.unreadable
