"""Check the pictures and waveforms of `tests/faults/picture_rows.py` against their digests and the devices' ledgers."""

import hashlib
import sqlite3
from array import array
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path

import lake
from edgewater.protocol.batch_to_rows import decode_column_values
from edgewater.protocol.wire import Kind, decode_columns, decode_header

STREAM = "events"
_Event = tuple[str, str, int]
"""The device, the run of its function, and the row's number in that run."""


def count_pictures(directory: Path) -> int:
    with lake.open(directory) as data_lake:
        snapshot = data_lake.snapshot()
        return snapshot.scan(STREAM, columns=["number"]).num_rows if STREAM in snapshot.tables else 0


def _read_ledger(spool: Path) -> Iterator[_Event]:
    with closing(sqlite3.connect(f"file:{spool}?mode=ro", uri=True)) as connection:
        for (message,) in connection.execute("SELECT message FROM ledger"):
            header, body = decode_header(message)
            if header.kind is Kind.BATCH and header.stream == STREAM:
                columns = {column.name: decode_column_values(column) for column in decode_columns(header, body)}
                for run, number in zip(columns["run"], columns["number"], strict=True):
                    yield header.device, run, number


def picture_violations(spools: Iterable[Path], directory: Path) -> list[str]:
    """Return a sentence for each changed value, and for each row that the lake does not have exactly once."""
    violations = []
    stored: Counter[_Event] = Counter()
    with lake.open(directory) as data_lake, data_lake.snapshot().stream(f"FROM {STREAM}") as result:
        for row in (row for batch in result for row in batch.to_pylist()):
            event = (row["device"], row["run"], row["number"])
            stored[event] += 1
            for name, content in (("photo", row["photo"] or b""), ("wave", array("f", row["wave"] or ()))):
                if hashlib.sha256(content).hexdigest() != row[f"{name}_digest"]:
                    violations.append(f"the {name} of {event} has another digest than on the device")
    accepted = Counter(event for spool in spools for event in _read_ledger(spool))
    violations += [f"{event} was accepted and is not in the lake" for event in accepted - stored]
    violations += [f"{event} is in the lake more often than in the ledger" for event in stored - accepted]
    runs = defaultdict(list)
    for device, run, number in stored.elements():
        runs[device, run].append(number)
    for key, numbers in runs.items():
        if sorted(numbers) != list(range(len(numbers))):
            violations.append(f"run {key} lacks a row before its last, or has one twice")
    return violations
