"""Test bridges at a broker that closes connections with too many topic filters."""

import dataclasses
from pathlib import Path

import pytest

from edgewater import limits
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import shard_filters
from tests.e2e.bridge.test_many_bridges import OPTIONS, all_progress, settled
from tests.support.faults.limiting_proxy import LimitingProxy
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.servers import Services
from tests.support.services.shards_chain import ShardsChain
from tests.support.wait import until

pytestmark = [pytest.mark.extended, pytest.mark.parametrize("services", ["embedded"], indirect=True)]

LIMITS = ("--mqtt-subscribe-filters-max", "8", "--mqtt-connection-filters-max", "50")
ALL_FILTERS = sorted(shard_filters(range(limits.SHARDS)))


@pytest.mark.parametrize("broker", ["embedded", "mosquitto"])
def test_bridges_keep_within_the_limits_through_rebalances_and_a_reconnect(
    services: Services, tmp_path: Path, broker: str
) -> None:
    if broker == "embedded":
        _rebalance_and_reconnect(services, tmp_path, "3.1.1")
        return
    requires("mosquitto")
    with Mosquitto(tmp_path / "mosquitto") as mosquitto:
        _rebalance_and_reconnect(dataclasses.replace(services, mqtt=mosquitto), tmp_path, "5")


def _rebalance_and_reconnect(services: Services, tmp_path: Path, second_version: str) -> None:
    with LimitingProxy(parse_mqtt_url(services.mqtt_url).port) as proxy:
        options = (*OPTIONS, *LIMITS, "--mqtt", proxy.url)
        with ShardsChain(services, tmp_path, devices=12, options=options) as chain:

            def wait_until_served(*bridges: Product) -> None:
                settled(list(bridges))
                until(lambda: proxy.list_filters() == ALL_FILTERS, what="each filter to be subscribed to once")
                until(lambda: all((bridge.status() or {})["ready"] for bridge in bridges), what="the bridges")
                all_progress(chain)

            wait_until_served(chain.bridge)
            second = chain.start_process(chain.bridge_named("bridge-2", *options, "--mqtt-version", second_version))
            wait_until_served(chain.bridge, second)
            assert len(proxy.filters) == 2 * 16
            share = settled([chain.bridge, second])[1]
            own_devices = sum(shard_of(device.name) in share for device in chain.devices)
            until(lambda: (second.status() or {})["devices_heard"] == own_devices, what="presence of its own devices")

            proxy.cut_connections()
            until(lambda: (second.status() or {})["mqtt_connects"] == 2, what="a reconnect")
            wait_until_served(chain.bridge, second)
            chain.bridge.kill()
            wait_until_served(second)
            chain.quiet()
            rows = chain.check()
            assert second.tail().count("was lost") == 1
        assert proxy.violations == []
    print(f"figure: {rows} rows once")


def test_bridge_over_the_limit_is_not_ready_and_names_the_settings_once(services: Services, tmp_path: Path) -> None:
    with LimitingProxy(parse_mqtt_url(services.mqtt_url).port, per_connection=20) as proxy:
        command = edgewater(
            "bridge", "run", "--mqtt", proxy.url, "--bootstrap-servers", services.bootstrap_servers, "--run-dir",
            tmp_path, "--shards", "0-33", *LIMITS,
        )  # fmt: skip
        bridge = Product(tmp_path, "bridge", command).start()
        try:
            until(lambda: len(proxy.violations) >= 6, what="several attempts of two connections")
            assert not (bridge.status() or {})["ready"]
        finally:
            bridge.terminate()
    (line,) = (line for line in bridge.tail().splitlines() if "MQTT" in line)
    assert "closed the connection instead of confirming the subscription to edgewater/" in line
    assert "[bridge] mqtt_subscribe_filters_max and mqtt_connection_filters_max" in line
