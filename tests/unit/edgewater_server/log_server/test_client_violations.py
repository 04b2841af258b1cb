"""Complaints: every event is counted, few are logged, one alarm tells of the last minute."""

from __future__ import annotations

from edgewater_server.log_server.client_violations import LOGGED_MAX, WINDOW_S, Complaints, Kind


def test_a_flood_is_counted_and_not_logged() -> None:
    """The first few of a window are logged, then one line for the rest when it is over."""
    complaints = Complaints()
    logged = sum(complaints.add(Kind.MALFORMED, second / 100) for second in range(1000))
    assert logged == LOGGED_MAX
    assert complaints.counts()["requests_malformed"] == 1000
    assert complaints.unsaid(WINDOW_S - 1) == []
    assert complaints.unsaid(WINDOW_S) == [f"{1000 - LOGGED_MAX} more malformed requests in 60 s"]
    assert complaints.unsaid(WINDOW_S) == []
    assert complaints.add(Kind.MALFORMED, WINDOW_S), "a new window logs again"


def test_kinds_are_counted_apart() -> None:
    """Each under the name that the status has."""
    complaints = Complaints()
    for kind in Kind:
        assert complaints.add(kind, 0)
    assert complaints.counts() == dict.fromkeys(
        (
            "connections_refused", "connections_stalled", "connections_unidentified", "requests_malformed",
            "requests_unsupported", "requests_failed",
        ),
        1,
    )  # fmt: skip


def test_the_alarm_ends_by_itself() -> None:
    """One sentence for all kinds; a minute after the last event there is none, and the next begins at one."""
    complaints = Complaints()
    assert complaints.alarm(0) == ""
    complaints.add(Kind.REFUSED, 0)
    complaints.add(Kind.REFUSED, 30)
    complaints.add(Kind.STALLED, 30)
    assert complaints.alarm(31).startswith("clients: 2 connections rejected at connections_max, 1 stalled connection ")
    assert complaints.alarm(30 + WINDOW_S) == ""
    complaints.add(Kind.REFUSED, 200)
    assert "1 connection rejected at" in complaints.alarm(200)
