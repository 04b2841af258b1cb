"""Test the role of an alarm service whose group does not answer."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from edgewater.errors import StopError
from edgewater_server.alarms.standby import group_ownership
from edgewater_server.alarms.standby.group_ownership import JOIN_TIMEOUT_S, GroupOwnership
from edgewater_server.alarms.standby.ownership import ChainedOwnership, FileOwnership, Role
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, HOST_NAME_FILE
from stream_jobs.kafka.client import GroupAssignment
from stream_jobs.kafka.connection import KafkaConnection


@pytest.fixture
def group(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """The membership, which has no assignment yet, and the time."""
    group = SimpleNamespace(latest=None, failure=None, now_s=0.0, start=lambda: None, close=lambda: None)
    monkeypatch.setattr(group_ownership, "GroupMembership", lambda *_, **__: group)
    monkeypatch.setattr(group_ownership, "time", SimpleNamespace(monotonic=lambda: group.now_s, time_ns=lambda: 0))
    return group


def test_fenced_service_stands_by_until_the_group_answers(group: SimpleNamespace) -> None:
    ownership = GroupOwnership(KafkaConnection())
    assert ownership.claim() is Role.UNDECIDED
    group.now_s += JOIN_TIMEOUT_S + 1
    assert ownership.claim() is Role.OWNER

    ownership.release()
    for _ in range(3):
        assert (ownership.claim(), ownership.is_standby) == (Role.STANDBY, True)
        group.now_s += 3600
    group.latest = GroupAssignment(1, b"alone")
    assert ownership.claim() is Role.OWNER


def test_fenced_service_that_the_group_refuses_runs_again_after_a_minute(group: SimpleNamespace) -> None:
    group.failure = StopError("not authorized")
    ownership = GroupOwnership(KafkaConnection())
    assert ownership.claim() is Role.OWNER

    ownership.release()
    assert ownership.claim() is Role.STANDBY
    group.now_s += 61
    assert (ownership.claim(), ownership.problem) == (Role.OWNER, "not authorized")


@pytest.mark.parametrize("failure", [None, StopError("not authorized")])
def test_further_host_is_the_owner_only_if_the_group_chooses_it(
    group: SimpleNamespace, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failure: StopError | None
) -> None:
    monkeypatch.setenv(DIRECTORY_VARIABLE, str(tmp_path))
    (tmp_path / HOST_NAME_FILE).parent.mkdir()
    (tmp_path / HOST_NAME_FILE).write_text("b")
    group.failure = failure
    ownership = GroupOwnership(KafkaConnection())
    for _ in range(3):
        assert (ownership.claim(), ownership.is_standby) == (Role.STANDBY, True)
        group.now_s += JOIN_TIMEOUT_S + 1
    group.failure, group.latest = None, GroupAssignment(1, b"alone")
    assert ownership.claim() is Role.OWNER


def test_service_of_up_yields_to_one_in_its_directory_that_has_no_log(group: SimpleNamespace, tmp_path: Path) -> None:
    group.latest = GroupAssignment(1, b"alone")
    neighbour = FileOwnership(tmp_path)
    ownership = ChainedOwnership(FileOwnership(tmp_path), GroupOwnership(KafkaConnection()))
    assert (neighbour.claim(), ownership.claim()) == (Role.OWNER, Role.STANDBY)
    neighbour.release()
    assert (ownership.claim(), neighbour.claim()) == (Role.OWNER, Role.STANDBY)
    ownership.release()
    neighbour.release()
