"""Tests for counting, rate-limited logging and alerting of client protocol violations."""

from edgewater_server.brokers.log_server.client_violations import LOGGED_MAX, WINDOW_S, ViolationKind, ViolationTracker


def test_flood_of_violations_is_counted_but_logged_only_up_to_the_limit() -> None:
    complaints = ViolationTracker()
    logged = sum(complaints.add(ViolationKind.MALFORMED, second / 100) for second in range(1000))
    assert logged == LOGGED_MAX
    assert complaints.counts()["requests_malformed"] == 1000
    assert complaints.pop_suppressed_summaries(WINDOW_S - 1) == []
    assert complaints.pop_suppressed_summaries(WINDOW_S) == [f"{1000 - LOGGED_MAX} more malformed requests in 60 s"]
    assert complaints.pop_suppressed_summaries(WINDOW_S) == []
    assert complaints.add(ViolationKind.MALFORMED, WINDOW_S), "a new window logs again"


def test_each_violation_kind_has_its_own_counter() -> None:
    complaints = ViolationTracker()
    for kind in ViolationKind:
        assert complaints.add(kind, 0)
    assert complaints.counts() == dict.fromkeys(
        (
            "connections_refused", "connections_stalled", "connections_unidentified", "requests_malformed",
            "requests_unsupported", "requests_failed",
        ),
        1,
    )  # fmt: skip


def test_alert_summarizes_recent_violations_and_clears_after_the_window() -> None:
    complaints = ViolationTracker()
    assert complaints.format_alert(0) == ""
    complaints.add(ViolationKind.REFUSED, 0)
    complaints.add(ViolationKind.REFUSED, 30)
    complaints.add(ViolationKind.STALLED, 30)
    assert complaints.format_alert(31).startswith(
        "clients: 2 connections rejected at connections_max, 1 stalled connection "
    )
    assert complaints.format_alert(30 + WINDOW_S) == ""
    complaints.add(ViolationKind.REFUSED, 200)
    assert "1 connection rejected at" in complaints.format_alert(200)
