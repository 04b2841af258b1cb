"""Feed MQTT messages to a mapping service that has neither a broker nor a log."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

from edgewater.protocol.dead_letter_records import decode_dead_letter
from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.mqtt_source.source import MqttSource
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mqtt_client.packets import Publish, PublishRun
from tests.support.data.mapped_rows import list_rows

_UNUSED_URL = "mqtt://127.0.0.1:1"


def get_mqtt_source(service: MappingService) -> MqttSource:
    return next(source for source in service._sources if isinstance(source, MqttSource))


def deliver(service: MappingService, message: Publish | PublishRun) -> bool:
    """Pass a message or a run to the service's first session, and return True if its turn goes on."""
    source = get_mqtt_source(service)
    return source._on_run(source.sessions[0], message if isinstance(message, PublishRun) else PublishRun.of(message))


class UnconnectedService:
    def __init__(self, run_dir: Path, keys: str, clock: ManualClock) -> None:
        self.clock = clock
        self.reasons: list[str] = []
        """The reasons of the dead letters so far."""
        settings = MappingSettings(run_dir=str(run_dir), mqtt=_UNUSED_URL, embedded_mqtt=_UNUSED_URL)
        mappings = parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "m"\n{keys}')
        self.service = MappingService(settings, mappings, clock)

    def send(self, topic: str, payload: object, *, retained: bool = False) -> list[tuple[str, int, str, float | str]]:
        """Deliver a message ten seconds after the last one, and return its rows as (device, time, name, value)."""
        service = self.service
        (session,) = get_mqtt_source(service).sessions
        data = payload if isinstance(payload, bytes) else json.dumps(payload).encode()
        self.clock.advance(10)
        service._serve_turns({})

        with (
            mock.patch.object(service._collector, "add") as add,
            mock.patch.object(service._collector, "add_array") as add_array,
            mock.patch.object(service._log_writer, "put") as put,
        ):
            deliver(service, Publish(topic, data, 0, 0, False, retained))
        session.report_activity()

        self.reasons += [decode_dead_letter(call.args[0].value).reason for call in put.call_args_list]
        rows = list_rows([call.args[1] for call in add.call_args_list])
        for call in add_array.call_args_list:
            array = call.args[1]
            for name, values in array.readings.items():
                rows += zip(array.devices, array.times_us, [name] * len(values), values, strict=True)
        return rows

    def list_seen(self) -> dict[str, float]:
        """Return the time of each device's last sign of life."""
        entries = self.service._devices.list_all()
        return {entry["device"]: entry["seen_at"] for entry in entries if not entry.get("indirect")}


@contextlib.contextmanager
def open_service(run_dir: Path, keys: str, clock: ManualClock | None = None) -> Iterator[UnconnectedService]:
    """Yield a service with one mapping. As after a kill, it saves nothing at the end."""
    unconnected = UnconnectedService(run_dir, keys, clock or ManualClock())
    with contextlib.closing(unconnected.service._log_writer):
        yield unconnected
