"""Test how long a member relies on an assignment that is not confirmed again."""

from types import SimpleNamespace

import pytest

from stream_jobs.kafka.client import group_lease


@pytest.mark.parametrize(("now_s", "is_held"), [(104.0, True), (104.5, False)])
def test_lease_ends_before_a_partner_can_take_over(monkeypatch, now_s: float, is_held: bool) -> None:
    """The last heartbeat before 100 s may have been at 98.5 s, so Kafka can expel the member at 104.5 s."""
    monkeypatch.setattr(group_lease, "time", SimpleNamespace(monotonic=iter([100.0, now_s]).__next__))
    lease = group_lease.GroupLease(SimpleNamespace(session_timeout_s=6.0))
    lease.note_assignment(b"owner")
    assert lease.is_held == is_held
