"""Measure everything that a running site holds. All of it is discovered, so a new feature needs no entry here."""

import contextlib
import os
import re
import struct
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from edgewater.status.status_file import read_status
from tests.support.lived_site.site import LivedSite

_BATCH_HEADER = struct.Struct(">8xi23xq14xi")
"""The length, the latest time and the number of records of a Kafka record batch."""
_LENGTH_END = 12


class Quantity(NamedTuple):
    """Something that could grow. `place` is a path in the data folder, or the name of a process."""

    place: str
    unit: str


Inventory = Counter[Quantity]


class Batch(NamedTuple):
    time_s: float
    records: int
    size: int


def read_batches(partition: Path) -> Iterator[Batch]:
    """Yield the batches in a partition's files, including those that are trimmed but still take space."""
    for segment in sorted(partition.glob("*.log")):
        content = b""
        with contextlib.suppress(FileNotFoundError):
            content = segment.read_bytes()

        position = 0
        while position + _BATCH_HEADER.size <= len(content):
            length, time_ms, records = _BATCH_HEADER.unpack_from(content, position)
            if not length:  # The rest is preallocated.
                break
            yield Batch(time_ms / 1000, records, _LENGTH_END + length)
            position += _LENGTH_END + length


def measure_log_age_s(site: LivedSite) -> float:
    """Return the age of the oldest rows in the log's files. A partition's last batch always stays, and is ignored."""
    now_s = site.clock.time()
    times_s = [now_s]
    for partition in site.data.glob("log/edgewater.batches-*"):
        batches = list(read_batches(partition))
        times_s += [batch.time_s for batch in batches[:-1]]
    return now_s - min(times_s)


def _measure_files(root: Path, prefix: str = "") -> Inventory:
    """Count the files of each folder by their extension, so that a large kind does not hide a small one."""
    inventory = Inventory()
    for folder, subfolders, names in os.walk(root):
        # Numbered folders count as one, such as the partitions of a topic.
        place = Path(re.sub(r"-\d+(?=/|$)", "-N", str(prefix / Path(folder).relative_to(root))))
        inventory[Quantity(str(place), "folders")] += len(subfolders)

        for path in (Path(folder, name) for name in names):
            with contextlib.suppress(FileNotFoundError):
                # Preallocated space would hide growth.
                size = len(path.read_bytes().rstrip(b"\0")) if path.is_file() else 0
                kind = str(place / f"*{re.sub(r'[0-9]+', 'N', path.suffix)}")
                inventory[Quantity(kind, "bytes")] += size
                inventory[Quantity(kind, "files")] += 1
    return inventory


def _measure_process(pid: int, name: str, services: dict[int, str]) -> Inventory:
    """Measure a process and all below it. One that is not a service counts towards its parent."""
    inventory = Inventory()
    place = f"process {name}"
    process = Path(f"/proc/{pid}")
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        if memory := re.search(r"RssAnon:\s+(\d+)", (process / "status").read_text()):
            inventory[Quantity(place, "MiB of memory")] = int(memory[1]) // 1024
            inventory[Quantity(place, "open files")] = len(list((process / "fd").iterdir()))

        for thread in (process / "task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                for child in map(int, (thread / "children").read_text().split()):
                    inventory += _measure_process(child, services.get(child, name), services)
    return inventory


def take_inventory(site: LivedSite) -> Inventory:
    """Measure each folder, topic, table and process."""
    inventory = _measure_files(site.data) + _measure_files(site.home, "~")

    for partition in site.data.glob("log/*-*/"):
        topic = partition.name.rpartition("-")[0]
        inventory[Quantity(f"log/{topic}-N", "records")] += sum(batch.records for batch in read_batches(partition))

    snapshot = site.lake.snapshot()
    for table in snapshot.tables:
        inventory[Quantity(f"lake/tables/{table}", "rows")] = snapshot.rows(table)

    services = {service["pid"]: service["name"] for service in site.read_status("up")["services"]}
    if engine := read_status(site.data / "run", "engine"):
        services[engine["pid"]] = "worker"  # It runs on the worker's behalf, although `up` has adopted it.
    return inventory + _measure_process(site.up.pid, "up", services)
