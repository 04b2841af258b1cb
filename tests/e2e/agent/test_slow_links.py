"""The real sender delivers every row about once over slow links to both brokers.

These runs mostly wait, so each test runs its devices side by side. tests/simulation/flow covers many more links.
"""

import base64
import random
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

import pytest

from edge_agent.file_import.device_senders import DeviceSenderPool
from edge_agent.settings import AgentSettings
from edge_agent.spool.spool import NewBatch, read_ledger
from edge_agent.uplink import broker_failover
from edgewater.limits import KIB
from edgewater.protocol import columns, wire
from edgewater.system.clock import SystemClock
from tests.support.data.spooled import body
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.faults.slow_link import SlowLink
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import DEADLINE_S, until


def make_readings(rows: int) -> NewBatch:
    return NewBatch("readings", rows, body([random.random() for _ in range(rows)]))


def make_large_row(size: int) -> NewBatch:
    """Return one row that still has about `size` bytes when it is compressed."""
    row = [columns.timestamp_column("ts", [1_700_000_000_000_000])]
    for number in range(4):  # One string may have only 64 KiB.
        text = base64.b64encode(random.randbytes(size // 4)).decode()
        row.append(columns.string_column(f"tile_{number}", [text]))
    return NewBatch("photos", 1, wire.encode_columns(row))


class Site:
    """Both brokers, each with a minimal bridge, and devices that have a slow link each."""

    def __init__(self, folder: Path, stack: ExitStack, ports: dict[str, int]) -> None:
        self._folder = folder
        self._stack = stack
        self._ports = ports
        self._bridges = [stack.enter_context(Acknowledger(port)) for port in ports.values()]
        self._devices: dict[str, tuple[DeviceSenderPool, list[SlowLink], int]] = {}

    def send(self, name: str, brokers: Sequence[str], kbit_per_s: int, batches: Sequence[NewBatch]) -> None:
        """Send as `replay` does, which gives up after half the deadline without progress."""
        device = "-".join([name, str(kbit_per_s), *brokers])
        links = [
            self._stack.enter_context(SlowLink(self._ports[broker], kbit_per_s=kbit_per_s, round_trip_s=1.0))
            for broker in brokers
        ]
        settings = AgentSettings(mqtt=",".join(f"mqtt://127.0.0.1:{link.port}" for link in links), ledger=True)
        pool = DeviceSenderPool(self._folder, settings, DEADLINE_S / 2, SystemClock())
        self._stack.callback(pool.close_all)
        pool.open(device).submit(batches, {})
        unsplit_bytes = sum(
            len(wire.encode_batch(batch.body, device=device, epoch=1, seq=1, rows=batch.rows, stream=batch.stream))
            for batch in batches
        )
        self._devices[device] = pool, links, unsplit_bytes

    def _is_drained(self) -> bool:
        senders = []
        for pool, _, _ in self._devices.values():
            pool.check()
            senders += [device_sender.sender for device_sender in pool.open_senders()]
        for sender in senders:
            assert (sender.status.last_error, sender.delivery.stalled) == ("", ""), sender.spool.device
        return all(sender.idle for sender in senders)

    def assert_delivered_about_once(self) -> None:
        until(self._is_drained, 4 * DEADLINE_S, "the spools to drain")
        received = {message for bridge in self._bridges for message in bridge.accepted}
        for device, (pool, links, unsplit_bytes) in self._devices.items():
            status = pool.open_senders()[0].sender.status
            ratio = max(status.bytes_sent, sum(link.up.carried_bytes for link in links)) / unsplit_bytes
            print(f"figure: {device}: {ratio:.3f} times {unsplit_bytes} bytes")
            assert set(read_ledger(self._folder / device)) <= received
            assert 0.9 < ratio <= 1.2
            assert status.connections == 1


BROKERS = ("embedded_mqtt", "mosquitto")


@pytest.fixture
def site(tmp_path: Path, embedded_mqtt: EmbeddedMqtt, mosquitto: Mosquitto) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(tmp_path / "spools", stack, {"embedded_mqtt": embedded_mqtt.port, "mosquitto": mosquitto.port})


@pytest.mark.extended
def test_row_that_outlasts_the_keepalive_arrives_on_one_connection(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(broker_failover, "KEEPALIVE_S", 5)
    for broker in BROKERS:
        site.send("row", [broker], 64, [make_large_row(128 * KIB)])
        site.send("backlog", [broker], 32, [make_readings(200) for _ in range(30)])
    site.assert_delivered_about_once()


@pytest.mark.extended
@pytest.mark.timeout(6 * DEADLINE_S)
def test_rows_arrive_about_once_at_12_32_and_256_kbit(site: Site) -> None:
    for broker in BROKERS:
        for kbit_per_s in (12, 32, 256):
            site.send("batch", [broker], kbit_per_s, [make_readings(15_000)])
            site.send("backlog", [broker], kbit_per_s, [make_readings(200) for _ in range(5 * kbit_per_s)])
        site.send("row", [broker], 12, [make_large_row(128 * KIB)])
    site.send("row", BROKERS, 12, [make_large_row(128 * KIB)])
    site.assert_delivered_about_once()
