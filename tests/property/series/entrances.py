"""Run the real mapping service for each entrance, on a simulated clock and with a log and a group in memory.

Only the sockets and threads are left out: the test hands over what MQTT, HTTP or Kafka would have delivered.
"""

import asyncio
import contextlib
import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple
from unittest import mock

import msgspec

from edgewater.protocol.dead_letter_records import DeadLetter, decode_dead_letter
from edgewater.protocol.streams import READINGS
from edgewater.protocol.wire import decode_columns
from edgewater.system.clock import ManualClock
from stream_jobs.checkpoints.restore import try_decode_header
from stream_jobs.dead_letters.mapped_messages import decode_letter
from stream_jobs.ingest.mappings.definition.config import load_mappings
from stream_jobs.ingest.mappings.owner_file import read_owners
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.source import Role
from stream_jobs.ingest.mappings.standby import ownership
from stream_jobs.ingest.mappings.standby.election import Election, Offer, elect_owners
from stream_jobs.ingest.mappings.standby.group import MappingGroup
from stream_jobs.ingest.mappings.writing.log_writer import MappingLogWriter
from stream_jobs.ingest.mappings.writing.mapped_batch import MappedBatch
from stream_jobs.ingest.mqtt_client.packets import PublishRun
from stream_jobs.jobs.arrow_columns import build_arrow_table, build_batch
from tests.support.data.kafka_runs import Topic
from tests.support.data.mapped_rows import list_rows
from tests.support.fakes.mapping_service import deliver

from .senders import ZONE, Locale, Message

_UNUSED_URL = "mqtt://127.0.0.1:1"
_CREDENTIAL = "0123456789abcdef"


class Row(NamedTuple):
    device: str
    time_us: int
    value: float


class MemoryLog:
    """Keeps the numbers of the reading `co2` and the dead letters. As the real log does, it drops a repeated batch."""

    def __init__(self) -> None:
        self.rows: list[Row] = []
        self.letters: list[DeadLetter] = []
        self._batch_numbers: set[tuple[str, int, int]] = set()

    def append(self, entry) -> None:
        if not isinstance(entry, MappedBatch):
            if entry.topic:  # The other records close sessions.
                self.letters.append(decode_dead_letter(entry.value))
        elif entry.stream == READINGS and (entry.device, entry.epoch, entry.seq) not in self._batch_numbers:
            self._batch_numbers.add((entry.device, entry.epoch, entry.seq))
            header, body = try_decode_header(entry.encode_message())
            batch = build_batch(header, decode_columns(header, body), 1)
            table = build_arrow_table([batch], {column.name: column.type for column in batch.columns})
            columns = (table["device"], table["ts"].cast("int64"), table["name"], table["value"])
            self.add_readings(zip(*(column.to_pylist() for column in columns), strict=True))

    def add_readings(self, readings) -> None:
        for device, time_us, name, value in readings:
            if name in ("co2", "air.co2") and not isinstance(value, str):
                self.rows.append(Row(device, time_us, value))


class _MemoryLogWriter(MappingLogWriter):
    log: MemoryLog

    def send(self) -> None:
        for number in [*self.queue.entries]:
            entry = self.queue[number]
            self.queue.start_attempt(number)
            self.queue.remove(number)
            self.log.append(entry)
            self._on_done(entry)

    def process_results(self) -> None:
        self.clear()


class _MemoryGroup(MappingGroup):
    is_confirmed = True

    def _join(self) -> None:
        """`Site` holds the elections."""


class Site:
    """The mapping services of one site, of which one owns the mapping. A subclass delivers the messages."""

    source_keys = ""
    device_key = 'device = "{1}"'
    wrong_device_key = 'device = "{field:serial}"'

    def __init__(self, folder: Path, clock: ManualClock, keys: str, locale: Locale) -> None:
        self.log = MemoryLog()
        self._folder = folder
        self._clock = clock
        self._keys = f"{self.source_keys}\n{keys}\n{locale.value}"
        self._locale = locale
        self._services: dict[str, MappingService] = {}
        self._generation = 0
        (folder / "token").write_text(_CREDENTIAL)
        self.save_mapping(is_correct=True)

    @contextlib.contextmanager
    def run(self, hosts: Sequence[str]) -> Iterator[None]:
        with (
            mock.patch.object(ownership, "MappingGroup", _MemoryGroup),
            mock.patch.object(ownership, "time", SimpleNamespace(monotonic=self._clock.monotonic_s)),
        ):
            try:
                for host in hosts:
                    self.start(host)
                yield
            finally:
                for host in [*self._services]:
                    self.kill(host)

    def save_mapping(self, *, is_correct: bool) -> None:
        """Write the settings for the next start. With the wrong mapping, every message is a dead letter."""
        file = self._folder / "edgewater.toml"
        device = self.device_key if is_correct else self.wrong_device_key
        file.write_text(f'[project]\ntimezone = "{ZONE.key}"\n[[mappings]]\nname = "m"\n{device}\n{self._keys}\n')
        self._mappings = load_mappings(file)

    def start(self, host: str) -> None:
        (self._folder / host).mkdir(exist_ok=True)
        settings = MappingSettings(run_dir=str(self._folder / host), mqtt=_UNUSED_URL, http_port=0)
        service = MappingService(settings, self._mappings, self._clock, joins_group=True, log_writer=_MemoryLogWriter)
        service._log_writer.log = self.log
        service._log_writer.state = "connected"
        self._services[host] = service
        self.hold_election()

    def stop(self, host: str) -> None:
        service = self._services.pop(host)
        service.stop()
        service.run()

    def kill(self, host: str) -> None:
        """Release the service's files and sockets, without the shutdown in which it saves what it knows."""
        service = self._services.pop(host)
        service._sources.close()
        service._log_writer.close()

    def hold_election(self) -> None:
        """Pass the offers and the result as the group does. The members then take their roles."""
        members = [service._ownership for service in self._services.values()]
        offers = {}
        for member in members:
            member.tick(is_log_ready=True)
            offers[member._group.member] = msgspec.json.decode(member._group._encode_offer(), type=Offer)

        self._generation += 1
        assignment = msgspec.json.encode(elect_owners(offers))
        for member in members:
            member._group._latest = self._generation, msgspec.json.decode(assignment, type=Election)
            member.tick(is_log_ready=True)

    @property
    def owner(self) -> MappingService:
        (owner,) = (service for service in self._services.values() if service._sources.get_role("m") is Role.OWNER)
        return owner

    def send(self, messages: list[Message]) -> None:
        raise NotImplementedError

    def replay_dead_letters(self, host: str) -> None:
        """Do what `edgewater dead-letters replay` does for each letter."""
        owners = read_owners(self._folder / host)
        for letter in self.log.letters:
            decoded = decode_letter(
                self._mappings,
                MappingSettings().payload_bytes_max,
                topic=letter.topic,
                payload=letter.payload,
                reason=letter.reason,
                received_us=letter.time_us,
                enrollment=None,
                owners=owners,
                origin=letter.origin,
            )
            self.log.add_readings(list_rows(decoded.items))
        self.log.letters.clear()

    def _encode(self, message: Message) -> bytes:
        objects = [{"ts": sample.stamp, "co2": self._locale.format(sample.value)} for sample in message.samples]
        return json.dumps(objects if len(objects) > 1 else objects[0]).encode()

    def _flush(self) -> None:
        service = self.owner
        service._flush()
        service._append_and_acknowledge()


class MqttSite(Site):
    source_keys = 'topic = "site/+"'

    def send(self, messages: list[Message]) -> None:
        topics = [f"site/{message.device}" for message in messages]
        deliver(self.owner, PublishRun(topics, [*map(self._encode, messages)], [0] * len(topics), [b""] * len(topics)))
        self._flush()


class HttpSite(Site):
    source_keys = 'http_token = "file:token"'

    def send(self, messages: list[Message]) -> None:
        asyncio.run(self._post(messages))

    async def _post(self, messages: list[Message]) -> None:
        service = self.owner
        source = service._sources.get_source("m")
        source.server.call_soon = lambda function, *arguments: function(*arguments)
        requests = [asyncio.create_task(self._request(source, message)) for message in messages]

        for _ in range(100):
            await asyncio.sleep(0)
            service._serve_turns({})
            self._flush()
            if all(request.done() for request in requests):
                break
        assert {request.result().status for request in requests} <= {204, 400}

    async def _request(self, source, message: Message):
        async def receive():
            return {"type": "http.request", "body": self._encode(message), "more_body": False}

        headers = [(b"authorization", f"Token {_CREDENTIAL}".encode())]
        scope = {"method": "POST", "headers": headers, **self._address(message)}
        never_lost = asyncio.get_running_loop().create_future()
        return await source.server._app.respond(scope, receive, never_lost, is_overloaded=False)

    def _address(self, message: Message) -> dict[str, object]:
        return {"path": f"/site/{message.device}", "query_string": b""}


class LineProtocolSite(HttpSite):
    source_keys = HttpSite.source_keys + '\nformat = "influx"'
    device_key = 'device = "{field:tags.host}"'
    wrong_device_key = 'device = "{field:tags.serial}"'

    def _address(self, _message: Message) -> dict[str, object]:
        return {"path": "/write", "query_string": b"precision=s"}

    def _encode(self, message: Message) -> bytes:
        """The field `batch` differs each time that a poller sends a point, although `co2` does not."""
        lines = []
        for sample in message.samples:
            fields = f"co2={json.dumps(self._locale.format(sample.value))},batch={len(message.samples)}i"
            lines.append(f"air,host={message.device} {fields} {sample.stamp}")
        return "\n".join(lines).encode()


class KafkaSite(Site):
    """After a kill, the next reader finds the plan of the last chunk, and builds its batches again."""

    source_keys = 'kafka = "site"'

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self._topic = Topic()
        self._reader = None

    def send(self, messages: list[Message]) -> None:
        topic = self._topic
        for message in messages:
            record = SimpleNamespace(
                offset=len(topic.records), key=message.device.encode(), value=self._encode(message)
            )
            record.timestamp = self._clock.time_us() // 1000
            topic.records.append(record)

        reader = self.owner._sources.get_source("m").readers["m"]
        if reader is not self._reader:
            self._reader = reader
            reader._append = self._append
            reader._close_session = lambda: None
            reader._numbers.start_session(self._clock.time_us())
            reader._positions[0] = reader._recover_position(topic, 0)
        reader._process_records(topic, 0, topic.records[reader._positions[0] :])

    def stop(self, host: str) -> None:
        self._reader._commit_positions(self._topic)
        super().stop(host)

    def _append(self, entries) -> None:
        for entry in entries:
            if isinstance(entry, MappedBatch):
                self._reader._numbers.assign_seq(entry, self._clock.time_us())
            self.log.append(entry)
