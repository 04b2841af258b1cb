"""Planning subscriptions when the topic filters of functions overlap."""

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
def test_covers_is_true_only_if_a_filter_matches_all_topics_of_the_other(wide: str, narrow: str, covered: bool) -> None:
    assert covers(wide, narrow) is covered


def test_narrow_filter_is_unsubscribed_only_after_the_wider_one_is_granted() -> None:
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


def test_narrow_filter_is_subscribed_if_the_wider_one_is_denied() -> None:
    found = Subscriptions()
    both = ("a/#", "a/b")
    assert found.want(both) == (["a/#"], [])
    found.asked("a/#", 1)
    assert found.answered(1, "Not authorized") == ["a/#"]
    assert found.want(both) == (["a/b"], [])


@pytest.mark.parametrize("later", ["a/b", "a/#"])
def test_added_function_causes_one_resubscribe_for_retained_messages(later: str) -> None:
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


def test_with_identifiers_every_filter_gets_its_own_subscription() -> None:
    found = Subscriptions()
    found.identified = True
    assert found.want(("a/#", "a/b")) == (["a/#", "a/b"], [])
    assert [found.number(each) for each in ("a/#", "a/b", "a/#")] == [1, 2, 1]
    assert found.numbered([2, 1, 9]) == ("a/b", "a/#")
