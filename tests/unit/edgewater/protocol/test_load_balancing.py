"""The load balancing strategies and the syntax of endpoint lists."""

import random
from collections import Counter

import pytest

from edgewater.errors import RejectError, SettingsError
from edgewater.protocol.load_balancing import STRATEGIES, Endpoint, create_balancer, parse_endpoints

THREE = (Endpoint("a", 5), Endpoint("b", 1), Endpoint("c", 1))


def picks(strategy: str, count: int = 7000) -> Counter[str]:
    """Count how often each endpoint is picked."""
    chooser = create_balancer(strategy, THREE, random.Random(7))
    return Counter(chooser.pick().url for _ in range(count))


def test_strategies_distribute_picks_evenly_or_by_weight() -> None:
    assert all(abs(n - 2333) < 200 for n in picks("random").values())
    assert set(picks("round-robin", 6999).values()) == {2333}
    assert all(abs(picks("weighted")[url] - share) <= 2 for url, share in (("a", 5000), ("b", 1000), ("c", 1000)))


def test_weighted_strategy_does_not_starve_light_endpoints() -> None:
    chooser = create_balancer("weighted", THREE, random.Random(1))
    found = [chooser.pick().url for _ in range(70)]
    assert all(set(found[i : i + 14]) == {"a", "b", "c"} for i in range(56))


def _chi_square(found: Counter[str], shares: dict[str, float]) -> float:
    """Return Pearson's statistic against the expected shares, which sum to 1."""
    count = sum(found.values())
    return sum((found[url] - count * share) ** 2 / (count * share) for url, share in shares.items())


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_many_agents_spread_by_weight_on_first_pick_and_on_failover(strategy: str, seed: int) -> None:
    """The bounds are the 99.999 % points of chi-square for two degrees of freedom and, after the failure, for one."""
    generator = random.Random(seed)
    weights = {"a": 5.0, "b": 2.0, "c": 1.0} if strategy == "weighted" else dict.fromkeys("abc", 1.0)
    endpoints = [Endpoint(url, weight) for url, weight in weights.items()]
    agents = [create_balancer(strategy, endpoints, generator) for _ in range(300)]
    first = [agent.pick().url for agent in agents]
    total = sum(weights.values())
    assert _chi_square(Counter(first), {url: weight / total for url, weight in weights.items()}) < 23.1, Counter(first)
    again = Counter(agent.pick({"a"}).url for agent, url in zip(agents, first, strict=True) if url == "a")
    left = weights["b"] + weights["c"]
    assert _chi_square(again, {"b": weights["b"] / left, "c": weights["c"] / left}) < 19.6, again


def test_weight_zero_is_used_only_if_nothing_else_is_left() -> None:
    endpoints = (Endpoint("a"), Endpoint("b", 0), Endpoint("c", 0))
    choosers = [create_balancer("weighted", endpoints, random.Random(number)) for number in range(60)]
    assert {chooser.pick().url for chooser in choosers for _ in range(3)} == {"a"}
    found = Counter(chooser.pick({"a"}).url for chooser in choosers)
    assert min(found["b"], found["c"]) > 15


def test_semicolon_in_a_password_does_not_leak_into_the_error() -> None:
    with pytest.raises(RejectError) as caught:
        parse_endpoints("mqtt://me:se;cret@host")
    assert "cret@" not in str(caught.value)


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_excluded_endpoints_are_avoided_unless_all_are_excluded(strategy: str) -> None:
    chooser = create_balancer(strategy, THREE, random.Random(3))
    assert {chooser.pick({"a", "b"}).url for _ in range(20)} == {"c"}
    assert chooser.pick({"a", "b", "c"}).url in "abc"


def test_endpoints_are_parsed_with_weights_and_invalid_options_are_rejected() -> None:
    assert parse_endpoints("mqtt://a:1;weight=2, mqtt://b") == (Endpoint("mqtt://a:1", 2.0), Endpoint("mqtt://b"))
    for wrong in ("a;weight=x", "a;w=1", "a;weight=-1"):
        with pytest.raises(RejectError, match="weight=N"):
            parse_endpoints(wrong)


def test_duplicate_endpoint_unknown_strategy_and_empty_list_are_rejected() -> None:
    with pytest.raises(SettingsError, match="twice"):
        create_balancer("random", (Endpoint("a"), Endpoint("a")), random.Random())
    with pytest.raises(SettingsError, match="least"):
        create_balancer("least", THREE, random.Random())
    with pytest.raises(SettingsError, match="0 endpoints"):
        create_balancer("random", (), random.Random())
