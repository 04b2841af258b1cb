"""Run the mapping service with HTTP mappings in a thread of the test, and read what it has written to a real log."""

import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from edgewater.protocol.dead_letter_records import DeadLetter, decode_dead_letter
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.streams import MARKS
from edgewater.protocol.time_units import datetime_to_us
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import decode_columns
from edgewater.status.status_file import read_status
from stream_jobs.checkpoints.restore import try_decode_header
from stream_jobs.ingest.mappings.definition.config import load_mappings
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.jobs.arrow_columns import build_arrow_table, build_batch
from stream_jobs.kafka.client import LogClient
from tests.support.services.http import Answer, HttpCaller
from tests.support.wait import DEADLINE_S, until

TOKENS = {name: f"secret-of-the-mapping-{name}" for name in ("influx", "lorawan", "hook")}
_KEYS = {
    "influx": 'format = "influx"\ndevice = "{field:tags.host}"',
    "lorawan": 'preset = "things-network"',
    "hook": 'topic = "hooks/+"\ndevice = "{1}"\ntime = "at"',
}
_PARTITIONS = 2


def write_config(directory: Path) -> Path:
    """Write a settings file with a mapping for each of TOKENS, and the files of those."""
    text = ""
    for name, token in TOKENS.items():
        (directory / name).write_text(f"{token}\n")
        text += f'[[mappings]]\nname = "{name}"\nhttp_token = "file:{directory / name}"\n{_KEYS[name]}\n'
    (directory / "edgewater.toml").write_text(text)
    return directory / "edgewater.toml"


@dataclass
class HttpMappings:
    run_dir: Path

    def get_status(self, mapping: str = "") -> dict[str, Any]:
        status = read_status(self.run_dir, "mapping") or {}
        return next(entry for entry in status["mappings"] if entry["mapping"] == mapping) if mapping else status

    @property
    def url(self) -> str:
        return self.get_status()["http"]["url"]

    @property
    def port(self) -> int:
        return int(self.url.rpartition(":")[2])

    def post(self, mapping: str, path: str, body: bytes, **headers: str) -> Answer:
        with HttpCaller(self.port) as caller:
            return caller.request("POST", path, body=body, **{"Authorization": f"Token {TOKENS[mapping]}"} | headers)


@contextmanager
def serve_http_mappings(directory: Path, bootstrap_servers: str, **options: Any) -> Iterator[HttpMappings]:
    """Run the mappings of `write_config()` on a free port. `options` are further settings."""
    run_dir = directory / "run"
    # On a loaded machine, the defaults could turn a slow write into a 503.
    options |= {"log_timeout_s": DEADLINE_S, "delivery_timeout_s": DEADLINE_S}
    settings = MappingSettings(
        bootstrap_servers=bootstrap_servers, run_dir=str(run_dir), partitions=_PARTITIONS, http_port=0, **options
    )
    service = MappingService(settings, load_mappings(write_config(directory)))
    thread = threading.Thread(target=service.run)
    thread.start()
    try:
        mappings = HttpMappings(run_dir)
        until(lambda: mappings.get_status().get("ready"), what="the mappings to be ready")
        yield mappings
    finally:
        service.stop()
        thread.join(DEADLINE_S)
    assert not thread.is_alive()


def read_log(bootstrap_servers: str) -> tuple[Counter[tuple[str, int, str, Any]], list[DeadLetter]]:
    """Return the deduplicated rows, as (device, time in microseconds, name, value), and the dead letters."""
    rows: Counter[tuple[str, int, str, Any]] = Counter()
    letters = []
    with closing(LogClient(bootstrap_servers, client_id="checker")) as client:
        tables = client.tables()
        assert tables is not None
        for partition in range(_PARTITIONS):
            dedup = PartitionDedup(partition, tables[0].partitions)
            for record in client.read(LOG_BATCHES, partition, *client.offsets(LOG_BATCHES, partition)):
                header, body = try_decode_header(record.value)
                outcome = dedup.apply(record.offset, record.append_time_ms, header, bytes(body)).outcome
                if outcome is Outcome.MALFORMED:
                    letters.append(decode_dead_letter(record.value))
                elif outcome is Outcome.ACCEPTED and header is not None and header.stream != MARKS:
                    batch = build_batch(header, decode_columns(header, body), 1)
                    table = build_arrow_table([batch], {column.name: column.type for column in batch.columns})
                    for row in table.to_pylist():
                        rows[row["device"], datetime_to_us(row["ts"]), row["name"], row["value"]] += 1
    return rows, letters
