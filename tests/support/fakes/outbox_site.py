"""A mapping service with its outbox on real files, a fake log, and a journal that the test fills."""

import functools
from pathlib import Path

from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.protocol.wire import batch_body
from edgewater.status.status_file import read_status
from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.outbox import files
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.writing.log_writer import MappingLogWriter
from stream_jobs.ingest.mqtt_client.packets import Publish, encode_arrival
from tests.support.fakes.mapping_log import MappingLog, at_once
from tests.support.fakes.mapping_service import deliver, get_mqtt_source

URL = "mqtt://127.0.0.1:1"


class Site:
    """Each message has its number as its value. Every start replays all of `journal`, as it may after a power cut."""

    def __init__(self, root):
        self.run_dir = root / "run"
        self.folder = root / "journal"
        self.folder.mkdir()
        self.log = MappingLog()
        self.clock = ManualClock()
        self.journal = []
        self.count = 0
        self.start_id = bytes(8)
        self.service = None

    def start(self, name="sensors", mappings=(), batch_rows_max=3, **other_settings):
        if self.service is not None:
            self.service._log_writer.close()
        settings = MappingSettings(
            mqtt=URL,
            embedded_mqtt=URL,
            partitions=2,
            batch_rows_max=batch_rows_max,
            run_dir=str(self.run_dir),
            **other_settings,
        )
        mappings = mappings or parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "{name}"\npreset = "number"')
        writer = functools.partial(
            MappingLogWriter, connect=self.log.connect, connect_producer=self.log.connect_producer, submit=at_once
        )
        self.service = MappingService(settings, mappings, self.clock, log_writer=writer)
        sessions = get_mqtt_source(self.service).sessions
        self.session = sessions[0]
        for session in sessions:
            session.connection._retry_at_s = float("inf")

        self.turn()
        for message in self.journal:
            deliver(self.service, message)

    def publish(self, device="pump", *, qos=1, payload=None):
        self.count += 1
        properties = encode_arrival(self.clock.time_us(), self.count.to_bytes(8) + self.start_id if qos else b"")
        properties = len(properties).to_bytes() + properties
        payload = payload or b"%d" % self.count
        message = Publish(f"sensors/{device}/count", payload, self.count * qos, qos, False, False, properties)
        if qos:
            self.journal.append(message)
        deliver(self.service, message)

    def turn(self):
        self.clock.advance(10)
        self.service._tick(self.clock.monotonic_s())
        self.service._serve_turns({})
        self.service._append_and_acknowledge()

    def flush(self):
        self.service._flush()
        self.turn()

    def settle(self):
        for _ in range(5):
            self.flush()
            self.log.answer()
        return self.list_stored()

    def list_rows(self):
        rows = []
        for header, body in self.log.list_accepted():
            if header.rows:
                rows += decode_rows(batch_body(header, body), header.rows)
        return rows

    def list_stored(self):
        return sorted(row["value"] for row in self.list_rows())

    def take_acknowledged(self):
        return list(self.session.acknowledgements.take_ready())

    def read_files(self):
        return b"".join((self.folder / name).read_bytes() for name in files.OUTBOX_FILES)

    def read_alerts(self):
        self.service._write_status("running")
        return read_status(self.run_dir, "mapping")["alarms"]
