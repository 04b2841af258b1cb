"""Test device failover when one of three brokers is killed under load."""

import time
from collections import Counter
from pathlib import Path
from typing import Any, cast

import pytest

from edgewater.status.status_file import read_status
from tests.faults.chain import Chain, running_chain
from tests.support.required import requires
from tests.support.services.brokers import Brokers
from tests.support.services.servers import EmbeddedLog, Services
from tests.support.wait import until

DEVICES = [f"dev-{n:02}" for n in range(6)]
RETURN_S = 4.0


def _agents(chain: Chain) -> dict[str, dict[str, Any]]:
    return {device: read_status(chain.run_dir, f"agent-{device}") or {} for device in DEVICES}


def _wait_for_stable_brokers(chain: Chain) -> dict[str, Any]:
    """Return each agent's broker once no agent has switched for a while.

    An agent whose first broker was slow to respond later returns to that broker.
    """
    broker_urls: dict[str, Any] = {}
    since_s = time.monotonic()

    def is_stable() -> bool:
        nonlocal broker_urls, since_s
        now = {device: status["connected"] for device, status in _agents(chain).items()}
        if now != broker_urls:
            broker_urls, since_s = now, time.monotonic()
        return "" not in now.values() and time.monotonic() > since_s + 2 * RETURN_S

    until(is_stable, what="agents that stay")
    return broker_urls


@pytest.mark.extended
def test_devices_fail_over_from_a_killed_broker_and_return_with_each_row_landing_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, record_property
) -> None:
    requires("mosquitto")
    for name, value in (
        ("AGENT__MQTT_VERSION", "5"),
        ("BRIDGE__MQTT_VERSION", "5"),
        ("AGENT__BROKER_FAILBACK_S", str(RETURN_S)),
    ):
        monkeypatch.setenv(f"EDGEWATER_{name}", value)
    with Brokers(tmp_path) as brokers, EmbeddedLog(tmp_path / "log", tmp_path / "run") as log:
        services = Services(kind="real", directory=tmp_path, mqtt=cast("Any", brokers), log=log)
        with running_chain(services, tmp_path, DEVICES) as chain:
            until(
                lambda: all(status.get("rows_durable") for status in _agents(chain).values()),
                what="rows of all devices",
            )
            at_start = _wait_for_stable_brokers(chain)
            counts = Counter(at_start.values())
            victim = next(broker for broker in brokers.members if broker.url == counts.most_common(1)[0][0])
            affected = [device for device, url in at_start.items() if url == victim.url]
            killed_at = time.monotonic()
            victim.kill()
            before = {device: _agents(chain)[device]["rows_durable"] for device in affected}

            def flows(device: str) -> bool:
                status = _agents(chain)[device]
                return status["connected"] not in ("", victim.url) and int(status["rows_durable"]) > int(before[device])

            flowing_s = []
            for device in affected:
                until(lambda device=device: flows(device), what=f"{device} at another broker")  # type: ignore[misc]
                flowing_s.append(time.monotonic() - killed_at)
            elsewhere = Counter(_agents(chain)[device]["connected"] for device in affected)
            victim.start()
            back_at = time.monotonic()
            until(
                lambda: all(_agents(chain)[device]["connected"] == victim.url for device in affected), what="all back"
            )
            back_s = time.monotonic() - back_at
            chain.check_agents()
            chain.drain()
            comparison = chain.wait_for_lake()
    print(
        f"figure: three brokers, {sorted(counts.values())} of {len(DEVICES)} devices at each; one with "
        f"{len(affected)} killed: "
        f"flowing again after {min(flowing_s):.1f} to {max(flowing_s):.1f} s at {len(elsewhere)} others, all back "
        f"{back_s:.1f} s after it (broker_failback_s {RETURN_S:g}); {comparison.accepted} rows, {comparison.missing} "
        f"missing, {comparison.doubled} doubled"
    )
    assert comparison.equal, comparison
    record_property("devices back at a restarted broker, s", back_s)
