"""Gateway calls: balancing strategies, cool-downs, access rules, retries and the device's dispatcher."""

import asyncio
import contextlib
import itertools
import random
import time
from collections import Counter

import pytest
from msgspec.structs import replace

from edge_agent.calls.diagnostics import DiagnosticsHandler
from edge_agent.calls.dispatcher import WAITING_MAX, CallDispatcher, CallTarget
from edge_agent.settings import AgentSettings, accepts_gateway_calls
from edgewater.errors import SettingsError
from edgewater.protocol import call_messages
from edgewater.protocol.call_messages import Call, Offer
from edgewater.protocol.load_balancing import CALL_STRATEGIES, Endpoint, create_call_balancer
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList, build_rules
from edgewater_server.fleet.gateway.call_rules import LOCAL, CallRule, find_call_rule, read_call_rules
from edgewater_server.fleet.gateway.circuit_breaker import CircuitBreaker
from edgewater_server.fleet.gateway.device_client import ReceivedOffer
from edgewater_server.fleet.gateway.router import CallRequest, CallRouter
from edgewater_server.fleet.gateway.service import run_gateway
from edgewater_server.fleet.gateway.settings import GatewaySettings


@pytest.mark.parametrize("strategy", CALL_STRATEGIES)
def test_strategies_distribute_calls_fairly_after_a_device_joins_or_leaves(strategy, seed) -> None:
    """The tolerance is five standard deviations, or two calls for the round-robin strategies."""
    generator = random.Random(seed)
    every = [Endpoint(f"d{number}", generator.randint(1, 5)) for number in range(generator.randint(3, 9))]
    for endpoints, gone in ((every[:-1], set()), (every, set()), (every, {"d0"})):
        choice = create_call_balancer(strategy, endpoints, generator, {})
        got = Counter(choice.pick(gone, str(key)).url for key in range(4000))
        weights = {one.url: one.weight if strategy in ("weighted", "hash") else 1 for one in endpoints}
        weights |= dict.fromkeys(gone, 0)
        for name, weight in weights.items():
            share = 4000 * weight / sum(weights.values())
            assert abs(got[name] - share) <= (2 if strategy in ("round-robin", "weighted") else 5 * share**0.5)


def test_hashing_moves_only_the_new_devices_keys_and_busy_devices_get_fewer_calls(seed) -> None:
    generator, busy = random.Random(seed), Counter()
    every = [Endpoint(f"d{generator.random()}") for _ in range(10)]
    before, after = (
        create_call_balancer("hash", every[1:], generator, busy),
        create_call_balancer("hash", every[::-1], generator, busy),
    )
    moved = [new for key in map(str, range(2000)) if (new := after.pick(set(), key)) != before.pick(set(), key)]
    assert set(moved) == {every[0]}
    assert 130 < len(moved) < 270
    least = create_call_balancer("least-busy", every, generator, busy)
    for _ in range(10_000):
        busy[least.pick().url] += 1
    assert max(busy.values()) <= 1005


@pytest.mark.parametrize(("took_s", "failed"), [(0.01, True), (1.0, False)])
def test_failing_or_slow_device_cools_down_and_is_probed_with_one_call(took_s, failed) -> None:
    health = CircuitBreaker()
    for _ in range(20):
        health.record_result("good", 0, 0.01, failed=False)
    for _ in range(3):
        assert not health.list_cooling_down(0)
        health.record_result("bad", 0, took_s, failed=failed)
    assert (health.list_cooling_down(0.9), health.list_cooling_down(1)) == ({"bad"}, set())
    health.busy["bad"] = 1
    assert health.list_cooling_down(1) == {"bad"}
    health.busy.clear()
    health.record_result("bad", 1, took_s, failed=failed)
    assert (health.list_cooling_down(2.9), health.list_cooling_down(3)) == ({"bad"}, set())
    health.record_result("bad", 3, 0.01, failed=False)
    health.busy["bad"] = 1
    assert not health.list_cooling_down(3)


def test_dispatcher_rejects_duplicate_late_foreign_and_excess_calls() -> None:
    sent, given = [], []
    desk = CallDispatcher("pump", 1, lambda _, payload: sent.append(call_messages.decode(payload)))

    def send(*messages):
        for message in messages:
            assert desk.enqueue_message("edgewater/call/pump", call_messages.encode(message))
            desk.dispatch({"f": CallTarget(1, 1, given.append)})

    send("nonsense", call_messages.Probe("a/#", 0), call_messages.Probe("a", 0))
    (offer,) = sent
    call = call_messages.Call("f", session=offer.session, deadline_s=offer.clock_s + 100)
    send(replace(call, id="a" * 48, session="0"), replace(call, id="b" * 48, deadline_s=offer.clock_s), call)
    desk.on_reply(call_messages.json_reply(call.id, 1))
    send(call)
    assert given == [call]
    send(*(replace(call, id=f"{number + 1:048}") for number in range(WAITING_MAX + 2)))
    assert [(one.outcome, one.status) for one in sent[1:]] == [("too-late", 504), ("done", 200), ("refused", 429)]


def test_rules_select_by_caller_and_errors_name_the_line(tmp_path) -> None:
    rule = CallRule(("valve*",), ("service:shop",), ("north-*",))
    assert find_call_rule([rule], "service:shop", "valve2", "north-1") == rule
    assert find_call_rule([rule], LOCAL, "other", "") == CallRule()
    for asked in (("service:shop", "valve", "south-1"), (LOCAL, "valve", ""), ("service:shop", "other", "")):
        assert find_call_rule([rule], *asked) is None
    (tmp_path / "r.toml").write_text('[[calls]]\nfunction = "a"\ncaller = "b"\n')
    with pytest.raises(SettingsError, match=r"r.toml:3.*did you mean callers"):
        read_call_rules(tmp_path / "r.toml")


def test_calls_are_denied_by_default_from_devices_and_through_open_brokers_or_gateways() -> None:
    access = AccessControlList(build_rules(mapped=["#"]))
    for name in ("lamp", "", "service:bridge"):
        assert access.denies(name, "publish to", "edgewater/call/pump")
        assert access.denies(name, "read", "edgewater/call/pump")
        assert access.denies(name, "publish to", "edgewater/answer/a/pump")
    assert not accepts_gateway_calls(AgentSettings(mqtt="mqtt://localhost,mqtts://broker.example"))
    assert not accepts_gateway_calls(AgentSettings(calls="off"))
    assert accepts_gateway_calls(AgentSettings(mqtt="mqtt://broker.example", calls="on"))
    with pytest.raises(SettingsError, match="give it an identity"):
        run_gateway(GatewaySettings(host="0.0.0.0"), None, print)


def test_support_bundle_redacts_secrets_but_keeps_the_broker_address(monkeypatch) -> None:
    monkeypatch.setenv("PLC_PASSWORD", "hunter4")
    settings = AgentSettings(
        mqtt="mqtt://a:hunter1@one,mqtt://b:hunter2@two", join="hub:8883#hunter3", function_config="pin='hunter5'"
    )
    body = (
        DiagnosticsHandler(settings, lambda: {"last_error": "hunter4 is wrong"})
        .build_reply(call_messages.Call("@support"))
        .body
    )
    assert b"hunter" not in body
    assert b"@two" in body


class Scripted:
    """Three fake devices that are online. Each call finishes with the next outcome in `ends`."""

    connected = True

    def __init__(self, *ends):
        self.ends, self.offers, self.called = itertools.cycle(ends), {}, []

    def request_offers(self, function):
        for name in "abc":
            self.offers[name] = ReceivedOffer(Offer(time.monotonic(), "0", 0, 1, [function]), time.monotonic(), 0)
            self.on_offer(name, self.offers[name].offer)

    async def get_fresh_offer(self, device, _until_s):
        return self.offers[device]

    @contextlib.contextmanager
    def send_call(self, device, _heard, call, _deadline_s):
        self.called.append(device)
        reply = asyncio.Future()
        reply.set_result(call_messages.json_reply(call.id, None, *next(self.ends)))
        yield reply

    def outcomes(self, count, **rule):
        async def all_of_them():
            router = CallRouter(self, lambda _: None)
            return [
                await router.call(CallRequest(Call("f"), CallRule(**rule), time.monotonic() + 60)) for _ in range(count)
            ]

        return [reply.outcome for reply in asyncio.run(all_of_them())]


@pytest.mark.parametrize(
    ("safe", "ends", "tries", "outcome"),
    [
        (False, [(502, "unknown"), (200, "done")], 1, "unknown"),
        (False, [(429, "refused"), (200, "done")], 2, "done"),
        (True, [(502, "unknown"), (200, "done")], 2, "done"),
        (True, [(502, "unknown"), (429, "refused"), (429, "refused")], 3, "unknown"),
    ],
)
def test_call_that_may_have_run_is_retried_only_if_it_is_safe(safe, ends, tries, outcome):
    devices = Scripted(*ends)
    assert devices.outcomes(1, safe=safe) == [outcome]
    assert len(devices.called) == len({*devices.called}) == tries


@pytest.mark.parametrize(("timeout_s", "outcome"), [(10, "refused"), (60, "done")])
def test_longer_timeout_reaches_a_device_whose_link_delays_responses(timeout_s, outcome):
    class Delayed(Scripted):
        async def get_fresh_offer(self, device, until_s):
            return self.offers[device] if until_s > time.monotonic() + 12 else None

    devices = Delayed((200, "done"))
    router = CallRouter(devices, lambda _: None)
    devices.request_offers("f")
    request = CallRequest(Call("f"), CallRule(), time.monotonic() + timeout_s, device="a")
    assert asyncio.run(router.call(request)).outcome == outcome


def test_retries_stay_within_the_budget_and_the_rules_devices():
    devices = Scripted((500, "done"))
    devices.outcomes(100, safe=True, devices=("a", "b"))
    assert 120 <= len(devices.called) <= 130
    assert {*devices.called} == {"a", "b"}


def test_run_changes_with_the_process_of_its_own_function_and_with_the_agent() -> None:
    offers = []
    for processes in ([(1, 2), (1, 3)], [(1, 3)]):
        dispatcher = CallDispatcher("pump", 1, lambda _, payload: offers.append(call_messages.decode(payload)))
        for valve, meter in processes:
            dispatcher.enqueue_message("edgewater/call/pump", call_messages.encode(call_messages.Probe("a", 0)))
            dispatcher.dispatch({"valve": CallTarget(valve, 1, print), "meter": CallTarget(meter, 1, print)})

    first, second, third = (offer.get_run("valve") for offer in offers)
    assert first == second != third
    assert len({offer.get_run("meter") for offer in offers}) == 3


def test_offer_of_an_earlier_release_has_a_run_for_each_session() -> None:
    payloads = [call_messages.encode(["offer", 0.0, session, 0.0, 1.0, ["valve"]]) for session in "aab"]
    first, second, third = (call_messages.decode(payload).get_run("valve") for payload in payloads)
    assert first == second != third
