"""Run the real bridge without sockets, on a fake Kafka log and a fake MQTT connection."""

from collections.abc import Callable
from typing import Any

from edgewater.errors import RetryError
from stream_jobs.ingest.bridge.log_writer import BridgeLogWriter
from stream_jobs.ingest.bridge.service import BridgeService
from stream_jobs.ingest.bridge.settings import BridgeSettings
from stream_jobs.ingest.bridge.shard_assignment import ShardAssignment
from tests.support.fakes.fake_log import FakeLog, FakeLogClient, FakeLogProducer


class _FakeBrokerPool:
    """A `BrokerPool` that is always connected and passes every published message to `send`."""

    connected = True
    connects = 1
    state = "connected"
    source = 0
    unread = False
    may_have_more = False
    quiet_s = 0.0
    links = ()

    def __init__(self, send: Callable[[tuple[str, bytes]], None]) -> None:
        self._send = send
        self.connected_shards: set[int] = set()

    def take_connected_shards(self) -> set[int]:
        shards, self.connected_shards = self.connected_shards, set()
        return shards

    def measure_failures(self) -> dict[str, float]:
        return {}

    def status_fields(self) -> list[object]:
        return []

    def tick(self, now_s: float, *, connect: bool = True) -> None:
        pass

    def pause(self) -> None:
        pass

    def close(self) -> None:
        pass

    def subscribe(self, shards: frozenset[int]) -> None:
        pass

    def publish_to_all(self, shard: int, topic: str, payload: bytes) -> bool:
        return self.publish(0, topic, payload)

    def collect(self, source: int, topic: str, payload: bytes) -> bool:
        return self.publish(source, topic, payload)

    def send_collected(self) -> None:
        pass

    def publish(self, source: int, topic: str, payload: bytes) -> bool:
        self._send((topic, payload))
        return True


class OfflineBridge:
    """One bridge process, which can be killed and started again.

    Args:
        log: The message log. The bridge also uses its clock.
        settings: The bridge's settings.
        send: Receives (topic, payload) of each MQTT message that the bridge publishes.
        zombies: Collects closed and killed producers, whose appends may still reach the log.
        fails: Returns True if the next request to the log must fail.
        create_assignment: Creates the bridge's shard assignment.
        table_poll_interval_s: How often the bridge checks for new shard tables.
    """

    def __init__(
        self,
        log: FakeLog,
        settings: BridgeSettings,
        *,
        send: Callable[[tuple[str, bytes]], None],
        zombies: list[FakeLogProducer],
        fails: Callable[[], bool] = lambda: False,
        create_assignment: Callable[[BridgeSettings, Any], ShardAssignment] = ShardAssignment,
        table_poll_interval_s: float = BridgeLogWriter.follow_interval_s,
    ) -> None:
        self._log = log
        self._settings = settings
        self._send = send
        self._zombies = zombies
        self._fails = fails
        self._create_assignment = create_assignment
        self._table_poll_interval_s = table_poll_interval_s
        self.service: BridgeService | None = None
        self.producer: FakeLogProducer | None = None
        self.starts = 0

    def run_once(self) -> None:
        """Run one iteration of the bridge's loop, or start the bridge if it is not running."""
        service = self.service
        if service is None:
            self._start()
            return
        service._tick(self._log.clock.monotonic_s())
        service._process_results()
        service._flush()

    def kill(self) -> None:
        """Simulate SIGKILL. The appends in flight may still reach the log, but their responses are dropped."""
        service, self.service = self.service, None
        producer, self.producer = self.producer, None
        if service is not None:
            service._window.close()
        if producer is not None:
            producer.abandon()
            self._zombies.append(producer)

    def _start(self) -> None:
        self.starts += 1
        brokers: Any = _FakeBrokerPool(self._send)
        self.service = BridgeService(
            self._settings,
            self._log.clock,
            bridge_log=self._create_log_writer,
            serving=self._create_assignment,
            mqtt=lambda *_: brokers,
        )

    def _create_log_writer(self, settings: BridgeSettings, window: Any, counters: Any, clock: Any) -> BridgeLogWriter:
        client = FakeLogClient(self._log, self._fails)
        writer = BridgeLogWriter(
            settings, window, counters, clock, connect=lambda _: client, connect_producer=self._connect_producer
        )
        writer.follow_interval_s = self._table_poll_interval_s
        return writer

    def _connect_producer(self, _settings: BridgeSettings) -> FakeLogProducer:
        if self._fails():
            raise RetryError("the log is out of reach")
        self.producer = FakeLogProducer(self._log, self._zombies.append)
        return self.producer
