"""What the agent subscribes to where functions' topic filters overlap."""

from __future__ import annotations

import pytest

from edge_agent.functions.topic_filter import covers
from edge_agent.uplink.subscriptions import Subscriptions


@pytest.mark.parametrize(
    ("wide", "narrow", "covered"),
    [
        ("a/#", "a/+/c", True), ("a/#", "a", True), ("a/+", "a/b", True), ("a/+", "a/+", True), ("+/b", "a/b", True),
        ("a/+", "a/#", False), ("a/b", "a/+", False), ("a/+/c", "a/b/+", False), ("a/+", "a/b/c", False),
        ("+/b", "$SYS/b", False), ("#", "$SYS/b", False), ("$SYS/#", "$SYS/b", True),
    ],
)  # fmt: skip
def test_covers(wide: str, narrow: str, covered: bool) -> None:
    """Whether one subscription brings all that the other would."""
    assert covers(wide, narrow) is covered


def test_a_wider_filter_takes_over_once_it_is_granted() -> None:
    """Until then the narrow one stays: nothing is missed."""
    found = Subscriptions()
    assert found.want(("a/b",)) == (["a/b"], [])
    found.asked("a/b", 1)
    assert found.answered(1, "") == ["a/b"]
    both = ("a/b", "a/#")
    assert found.want(both) == (["a/#"], [])
    found.asked("a/#", 2)
    assert found.want(both) == ([], [])
    assert found.answered(2, "") == ["a/b", "a/#"]
    assert found.want(both) == ([], ["a/b"])
    assert found.want(both) == ([], [])
    assert found.want(("a/#",)) == ([], [])


def test_a_refused_filter_stands_in_for_none() -> None:
    """What it would have brought is asked for by itself."""
    found = Subscriptions()
    both = ("a/#", "a/b")
    assert found.want(both) == (["a/#"], [])
    found.asked("a/#", 1)
    assert found.answered(1, "Not authorized") == ["a/#"]
    assert found.want(both) == (["a/b"], [])


@pytest.mark.parametrize("later", ["a/b", "a/#"])
def test_a_later_function_gets_what_the_broker_keeps(later: str) -> None:
    """Kept messages came with the SUBSCRIBE, before it was there: the same filter is asked for again, once."""
    found = Subscriptions()
    assert found.want(("a/#",)) == (["a/#"], [])
    found.asked("a/#", 1)
    found.answered(1, "")
    assert found.want(("a/#", later)) == (["a/#"], [])
    found.asked("a/#", 2)
    found.answered(2, "")
    assert found.want(("a/#", later)) == ([], [])


def test_repeat_subscribes_once_more_without_unsubscribing() -> None:
    subscriptions = Subscriptions()
    assert subscriptions.want(("a",)) == (["a"], [])
    subscriptions.asked("a", 1)
    subscriptions.answered(1, "")
    assert subscriptions.want(("a",)) == ([], [])
    subscriptions.repeat("a")
    assert [subscriptions.want(("a",)) for _ in range(2)] == [(["a"], []), ([], [])]


def test_with_identifiers_each_has_its_own() -> None:
    """The broker says for which filters a message came."""
    found = Subscriptions()
    found.identified = True
    assert found.want(("a/#", "a/b")) == (["a/#", "a/b"], [])
    assert [found.number(each) for each in ("a/#", "a/b", "a/#")] == [1, 2, 1]
    assert found.numbered([2, 1, 9]) == ("a/b", "a/#")
