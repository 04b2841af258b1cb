"""Test calls to simulated devices behind Mosquitto that are killed, paused, slowed down or disconnected."""

import asyncio
import random
from collections import Counter

import pytest

from tests.support.fakes.called_fleet import Caller, fleet, gateway, port_of
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.wait import PATIENCE, until

TIMEOUT_S = 2 * PATIENCE
"""The call timeout. It allows for a busy machine, but is shorter than the time for which a device fails."""
RULES = f"""calls = [
  {{function = "safe", safe = true, timeout_s = {TIMEOUT_S}, strategy = "round-robin"}},
  {{function = "keyed", strategy = "hash", key = "k", timeout_s = {TIMEOUT_S}}},
  {{function = "few", devices = "d1"}},
  {{function = "*", timeout_s = {TIMEOUT_S}}},
]"""


@pytest.fixture
def mesh(tmp_path):
    """Yield the broker, the gateway and the gateway's port."""
    requires("mosquitto")
    with Mosquitto(tmp_path / "mqtt") as broker, gateway(tmp_path, broker.url, RULES) as started:
        yield broker, started, port_of(started)
        assert "Traceback" not in started.tail()


@pytest.mark.extended
def test_routed_calls_succeed_more_often_than_direct_calls_while_devices_fail(mesh, seed, record_property) -> None:
    """Seven of the fifty devices are failing at any time, each for 14 s. The `alone` calls pick a device themselves."""
    broker, _, port = mesh
    generator, answers = random.Random(seed), {"safe": {}, "once": {}, "alone": {}}

    # A call's deadline starts when the gateway reads it, so limit concurrency to keep calls from queueing before that.
    in_flight = asyncio.Semaphore(32)

    async def call(kind, number):
        path = f"/d/d{generator.randrange(50)}/f/alone" if kind == "alone" else f"/f/{kind}"
        async with Caller(port) as caller:
            answers[kind][f"{kind}{number}"] = await caller.get(f"{path}?{kind}{number}")
        in_flight.release()

    async def scenario():
        async with fleet(50, broker.port, [*answers]) as devices, asyncio.TaskGroup() as group:
            failing = []
            for number in range(3000):
                if number % 200 == 0 or len(failing) < 7:
                    failing.append(generator.choice([device for device in devices if device.state == "up"]))
                    failing[-1].become(("killed", "stopped", "slow", "cut")[len(failing) % 4])
                    if len(failing) > 7:
                        failing[-8].become("up")
                for kind in answers if number % 4 == 0 else ("safe", "once"):
                    await in_flight.acquire()
                    group.create_task(call(kind, number))
                await asyncio.sleep(0.01)  # the rate of calls
        return devices

    devices = asyncio.run(scenario())
    results, latest_s = {}, 0.0
    for kind, by_query in answers.items():
        outcomes = Counter(answer.headers["edgewater-outcome"] for answer in by_query.values())
        results[kind] = outcomes["done"] / len(by_query)
        if kind != "alone":
            record_property(f"{kind} calls without a result, %", 100 * (1 - results[kind]))
            record_property(f"{kind} calls with an unknown outcome, %", 100 * outcomes["unknown"] / len(by_query))
        print(f"figure: calls, {kind}: {results[kind]:.2%} results of {len(by_query)}, {dict(outcomes)}")
        for query, answer in by_query.items():
            runs = [at_s for device in devices for at_s in device.ran[query]]
            latest_s = max(latest_s, answer.took_s, *(at_s - answer.started_s for at_s in runs))
            assert kind == "safe" or len(runs) <= 1
            if answer.headers["edgewater-outcome"] in ("refused", "too-late"):
                assert not runs
                assert "retry-after" in answer.headers
        print(f"figure: calls, {kind}: the longest took {max(answer.took_s for answer in by_query.values()):.2f} s")
    record_property("calls, latest answer or run after the timeout, s", latest_s - TIMEOUT_S)
    assert results["alone"] < 0.96
    assert min(results["safe"], results["once"]) > results["alone"]


def test_gateway_retries_only_safe_calls_within_the_budget_and_avoids_dead_devices(mesh) -> None:
    broker, _, port = mesh

    async def scenario():
        async with fleet(3, broker.port, ["safe", "once", "keyed", "few"]) as devices, Caller(port) as caller:

            async def bodies(path):
                return [(await caller.get(path.format(number))).body for number in range(30)]

            def runs(query):
                return sum(len(device.ran[query]) for device in devices)

            assert set(await bodies("/f/few")) == {b'"d1"\n'}
            await bodies("/f/keyed?k={}")
            assert len(set(await bodies("/f/keyed?k={}"))) == 3
            assert (await caller.get("/f/keyed")).status == 400
            devices[0].become("failing")
            await bodies("/f/safe?first")
            assert b'"d0"\n' not in await bodies("/f/safe?a")
            assert 0 < len(devices[0].ran["first"] + devices[0].ran["a"]) <= 6, "then it is left alone"
            for device in devices:
                device.become("failing")
            await bodies("/f/once?b")
            await bodies("/f/safe?c")
            assert runs("b") == 30 < runs("c") <= 30 + 16
            for device in devices:
                device.become("slow")
            lost = asyncio.create_task(caller.get("/f/once?d"))
            await asyncio.to_thread(until, lambda: runs("d"), what="the call", poll_s=0.005)
            next(device for device in devices if device.ran["d"]).become("mute")
            assert ((await lost).headers["edgewater-outcome"], runs("d")) == ("unknown", 1)
            for device in devices:
                device.become("killed" if device.state == "mute" else "up")
            assert len(set(await bodies("/f/keyed?k={}"))) == 2

    asyncio.run(scenario())


@pytest.mark.extended
def test_gateway_refuses_calls_while_the_broker_is_down_and_recovers_afterwards(mesh) -> None:
    broker, started, port = mesh

    async def answer(devices):
        async with fleet(devices, broker.port, ["once"]), Caller(port) as caller:
            return (await caller.get("/f/once")).body

    broker.kill()
    until(lambda: not started.ready()["ready"], what="the gateway to notice")
    assert b"is not connected to any MQTT broker" in asyncio.run(answer(0))
    broker.start()
    port_of(started)
    assert asyncio.run(answer(1)) == b'"d0"\n'
