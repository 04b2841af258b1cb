"""Planning subscriptions when the topic filters of functions overlap."""

import pytest

from edge_agent.uplink.subscriptions import SubscriptionPlanner


def test_narrow_filter_is_unsubscribed_only_after_the_wider_one_is_granted() -> None:
    found = SubscriptionPlanner()
    assert found.plan_changes(("a/b",)) == (["a/b"], [])
    found.on_subscribe_sent("a/b", 1)
    assert found.on_suback(1, "") == ["a/b"]
    both = ("a/b", "a/#")
    assert found.plan_changes(both) == (["a/#"], [])
    found.on_subscribe_sent("a/#", 2)
    assert found.plan_changes(both) == ([], [])
    assert found.on_suback(2, "") == ["a/b", "a/#"]
    assert found.plan_changes(both) == ([], ["a/b"])
    assert found.plan_changes(both) == ([], [])
    assert found.plan_changes(("a/#",)) == ([], [])


def test_narrow_filter_is_subscribed_if_the_wider_one_is_denied() -> None:
    found = SubscriptionPlanner()
    both = ("a/#", "a/b")
    assert found.plan_changes(both) == (["a/#"], [])
    found.on_subscribe_sent("a/#", 1)
    assert found.on_suback(1, "Not authorized") == ["a/#"]
    assert found.plan_changes(both) == (["a/b"], [])


@pytest.mark.parametrize("later", ["a/b", "a/#"])
def test_added_function_causes_one_resubscribe_for_retained_messages(later: str) -> None:
    found = SubscriptionPlanner()
    assert found.plan_changes(("a/#",)) == (["a/#"], [])
    found.on_subscribe_sent("a/#", 1)
    found.on_suback(1, "")
    assert found.plan_changes(("a/#", later)) == (["a/#"], [])
    found.on_subscribe_sent("a/#", 2)
    found.on_suback(2, "")
    assert found.plan_changes(("a/#", later)) == ([], [])


def test_repeat_subscribes_once_more_without_unsubscribing() -> None:
    subscriptions = SubscriptionPlanner()
    assert subscriptions.plan_changes(("a",)) == (["a"], [])
    subscriptions.on_subscribe_sent("a", 1)
    subscriptions.on_suback(1, "")
    assert subscriptions.plan_changes(("a",)) == ([], [])
    subscriptions.repeat("a")
    assert [subscriptions.plan_changes(("a",)) for _ in range(2)] == [(["a"], []), ([], [])]


def test_with_identifiers_every_filter_gets_its_own_subscription() -> None:
    found = SubscriptionPlanner()
    found.has_identifiers = True
    assert found.plan_changes(("a/#", "a/b")) == (["a/#", "a/b"], [])
    assert [found.get_identifier(each) for each in ("a/#", "a/b", "a/#")] == [1, 2, 1]
    assert found.resolve_identifiers([2, 1, 9]) == ("a/b", "a/#")
