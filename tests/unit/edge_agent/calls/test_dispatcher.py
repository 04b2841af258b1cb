"""Gateway calls: balancing strategies, cool-downs, access rules, retries and the device's dispatcher."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import time
from collections import Counter

import pytest
from msgspec.structs import replace

from edge_agent.calls.diagnostics import Support
from edge_agent.calls.dispatcher import WAITING_MAX, Desk, Served
from edge_agent.settings import AgentSettings, takes_calls
from edgewater.errors import SettingsError
from edgewater.protocol import call_messages
from edgewater.protocol.call_messages import Call, Offer
from edgewater.protocol.load_balancing import CALL_STRATEGIES, Endpoint, chooser
from edgewater_server.gateway.call_rules import LOCAL, Rule, read_rules, rule_for
from edgewater_server.gateway.circuit_breaker import Health
from edgewater_server.gateway.device_client import Heard
from edgewater_server.gateway.router import Router, Wish
from edgewater_server.gateway.service import run
from edgewater_server.gateway.settings import GatewaySettings
from edgewater_server.mqtt_broker.acl import Access, rules


@pytest.mark.parametrize("strategy", CALL_STRATEGIES)
def test_strategies_distribute_calls_fairly_after_a_device_joins_or_leaves(strategy, seed) -> None:
    """The tolerance is five standard deviations, or two calls for the round-robin strategies."""
    generator = random.Random(seed)
    every = [Endpoint(f"d{number}", generator.randint(1, 5)) for number in range(generator.randint(3, 9))]
    for endpoints, gone in ((every[:-1], set()), (every, set()), (every, {"d0"})):
        choice = chooser(strategy, endpoints, generator, {})
        got = Counter(choice.pick(gone, str(key)).url for key in range(4000))
        weights = {one.url: one.weight if strategy in ("weighted", "hash") else 1 for one in endpoints}
        weights |= dict.fromkeys(gone, 0)
        for name, weight in weights.items():
            share = 4000 * weight / sum(weights.values())
            assert abs(got[name] - share) <= (2 if strategy in ("round-robin", "weighted") else 5 * share**0.5)


def test_hashing_moves_only_the_new_devices_keys_and_busy_devices_get_fewer_calls(seed) -> None:
    generator, busy = random.Random(seed), Counter()
    every = [Endpoint(f"d{generator.random()}") for _ in range(10)]
    before, after = chooser("hash", every[1:], generator, busy), chooser("hash", every[::-1], generator, busy)
    moved = [new for key in map(str, range(2000)) if (new := after.pick(set(), key)) != before.pick(set(), key)]
    assert set(moved) == {every[0]}
    assert 130 < len(moved) < 270
    least = chooser("least-busy", every, generator, busy)
    for _ in range(10_000):
        busy[least.pick().url] += 1
    assert max(busy.values()) <= 1005


@pytest.mark.parametrize(("took_s", "failed"), [(0.01, True), (1.0, False)])
def test_failing_or_slow_device_cools_down_and_is_probed_with_one_call(took_s, failed) -> None:
    health = Health()
    for _ in range(20):
        health.answered("good", 0, 0.01, failed=False)
    for _ in range(3):
        assert not health.resting(0)
        health.answered("bad", 0, took_s, failed=failed)
    assert (health.resting(0.9), health.resting(1)) == ({"bad"}, set())
    health.busy["bad"] = 1
    assert health.resting(1) == {"bad"}
    health.busy.clear()
    health.answered("bad", 1, took_s, failed=failed)
    assert (health.resting(2.9), health.resting(3)) == ({"bad"}, set())
    health.answered("bad", 3, 0.01, failed=False)
    health.busy["bad"] = 1
    assert not health.resting(3)


def test_dispatcher_rejects_duplicate_late_foreign_and_excess_calls() -> None:
    said, given = [], []
    desk = Desk("pump", 1, lambda _, payload: said.append(call_messages.decode(payload)))

    def send(*messages):
        for message in messages:
            assert desk.take("edgewater/call/pump", call_messages.encode(message))
            desk.turn({"f": Served(1, 1, given.append)})

    send("nonsense", call_messages.Probe("a/#", 0), call_messages.Probe("a", 0))
    (offer,) = said
    call = call_messages.Call("f", session=offer.session, deadline_s=offer.clock_s + 100)
    send(replace(call, id="a" * 48, session="0"), replace(call, id="b" * 48, deadline_s=offer.clock_s), call)
    desk.replied(call_messages.json_reply(call.id, 1))
    send(call)
    assert given == [call]
    send(*(replace(call, id=f"{number + 1:048}") for number in range(WAITING_MAX + 2)))
    assert [(one.outcome, one.status) for one in said[1:]] == [("too-late", 504), ("done", 200), ("refused", 429)]


def test_rules_select_by_caller_and_errors_name_the_line(tmp_path) -> None:
    rule = Rule(("valve*",), ("service:shop",), ("north-*",))
    assert rule_for([rule], "service:shop", "valve2", "north-1") == rule
    assert rule_for([rule], LOCAL, "other", "") == Rule()
    for asked in (("service:shop", "valve", "south-1"), (LOCAL, "valve", ""), ("service:shop", "other", "")):
        assert rule_for([rule], *asked) is None
    (tmp_path / "r.toml").write_text('[[calls]]\nfunction = "a"\ncaller = "b"\n')
    with pytest.raises(SettingsError, match=r"r.toml:3.*did you mean callers"):
        read_rules(tmp_path / "r.toml")


def test_calls_are_denied_by_default_from_devices_and_through_open_brokers_or_gateways() -> None:
    access = Access(rules(mapped=["#"]))
    for name in ("lamp", "", "service:bridge"):
        assert access.refuses(name, "publish to", "edgewater/call/pump")
        assert access.refuses(name, "read", "edgewater/call/pump")
        assert access.refuses(name, "publish to", "edgewater/answer/a/pump")
    assert not takes_calls(AgentSettings(mqtt="mqtt://localhost,mqtts://broker.example"))
    assert not takes_calls(AgentSettings(calls="off"))
    assert takes_calls(AgentSettings(mqtt="mqtt://broker.example", calls="on"))
    with pytest.raises(SettingsError, match="give it an identity"):
        run(GatewaySettings(host="0.0.0.0"), None, print)


def test_support_bundle_redacts_secrets_but_keeps_the_broker_address(monkeypatch) -> None:
    monkeypatch.setenv("PLC_PASSWORD", "hunter4")
    settings = AgentSettings(mqtt="mqtt://a:hunter1@one,mqtt://b:hunter2@two", join="hub:8883#hunter3")
    body = Support(settings, lambda: {"last_error": "hunter4 is wrong"}).answer(call_messages.Call("@support")).body
    assert b"hunter" not in body
    assert b"@two" in body


class Scripted:
    """Three fake devices that are online. Each call finishes with the next outcome in `ends`."""

    connected = True

    def __init__(self, *ends):
        self.ends, self.heard, self.called = itertools.cycle(ends), {}, []

    def ask_all(self, function):
        for name in "abc":
            self.heard[name] = Heard(Offer(time.monotonic(), "0", 0, 1, [function]), time.monotonic(), 0)
            self.offered(name, self.heard[name].offer)

    async def reached(self, device, _until_s):
        return self.heard[device]

    @contextlib.contextmanager
    def calling(self, device, _heard, call, _deadline_s):
        self.called.append(device)
        reply = asyncio.Future()
        reply.set_result(call_messages.json_reply(call.id, None, *next(self.ends)))
        yield reply

    def outcomes(self, count, **rule):
        async def all_of_them():
            router = Router(self, lambda _: None)
            return [await router.call(Wish(Call("f"), Rule(**rule), time.monotonic() + 60)) for _ in range(count)]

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


def test_retries_stay_within_the_budget_and_the_rules_devices():
    devices = Scripted((500, "done"))
    devices.outcomes(100, safe=True, devices=("a", "b"))
    assert 120 <= len(devices.called) <= 130
    assert {*devices.called} == {"a", "b"}
