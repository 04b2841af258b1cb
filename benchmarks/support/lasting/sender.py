"""Append a fleet's messages to the log, in batches of many devices as a mapping makes them."""

import itertools
import time
from array import array
from collections.abc import Sequence
from contextlib import closing
from typing import NamedTuple

import numpy as np

from benchmarks.support.slow_readings import NAMES, Integers, SlowFleet
from edgewater.protocol.columns import Column, dictionary_column, float_column, timestamp_column
from edgewater.protocol.names import new_epoch
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.streams import DEVICE
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import encode_batch, encode_columns
from stream_jobs.kafka.client import LogClient, LogProducer

from .load import Load
from .steady_sensors import SteadySensors

_TIMEOUT_S = 300
_BATCH_MESSAGES_MAX = 1000
"""So many take about 230 kB, which is less than half the limit of a batch."""


class SentTick(NamedTuple):
    """The Unix time at which a tick was due, and the number of rows that the lake has once it has that tick."""

    due_s: float
    rows: int


class Sender:
    """Sends the fleet's and the steady sensors' readings. Each partition gets its own devices."""

    def __init__(self, servers: str, partitions: int, fleet: SlowFleet, sensors: SteadySensors) -> None:
        self.ticks: list[SentTick] = []
        self._fleet = fleet
        self._sensors = sensors
        self._epoch = new_epoch(time.time_ns() // 1000, 1, 0)
        self._seqs = [0] * partitions
        self._errors: list[Exception] = []
        with closing(LogClient(servers, client_id="bench")) as client:
            client.ensure_topics(partitions)
            self._producer = LogProducer(servers, client_id="bench")
            table = client.ensure_tables(partitions, self._producer)[1]

        self._senders: dict[int, str] = {}
        """By partition, a name that belongs to it."""
        names = (f"sender-{number}" for number in itertools.count())
        while len(self._senders) < partitions:
            name = next(names)
            self._senders.setdefault(table.partitions[shard_of(name)], name)

    def send(self, load: Load) -> None:
        """Send the load, and wait until the log has it all."""
        rows = load.history * len(NAMES)
        for tick in load.pace():
            for partition in self._senders:
                own = tick.messages[tick.messages % self._fleet.devices % len(self._senders) == partition]
                for first in range(0, len(own), _BATCH_MESSAGES_MAX):
                    rows += self._append(partition, self._build_columns(own[first : first + _BATCH_MESSAGES_MAX]))
            rows += self._append(0, self._sensors.read(tick))
            self.ticks.append(SentTick(tick.due_s, rows))

        self._producer.close(_TIMEOUT_S)
        if self._errors:
            raise self._errors[0]

    def _build_columns(self, messages: Integers) -> list[Column]:
        fleet = self._fleet
        devices, codes = np.unique(messages % fleet.devices, return_inverse=True)
        device_names = tuple(fleet.device_names[device] for device in devices.tolist())
        device_codes = np.repeat(codes, len(NAMES)).astype(np.int32)
        times_us = np.repeat(fleet.compute_times_ms(messages) * 1000, len(NAMES))
        return [
            timestamp_column("ts", array("q", times_us.tobytes())),
            dictionary_column("name", array("B", range(len(NAMES))) * len(messages), NAMES),
            float_column("value", array("d", fleet.compute_values(messages).tobytes())),
            dictionary_column(DEVICE, array("i", device_codes.tobytes()), device_names),
        ]

    def _append(self, partition: int, columns: Sequence[Column]) -> int:
        """Queue one batch, and return the number of its rows."""
        sender = self._senders[partition]
        self._seqs[partition] += 1
        # Uncompressed, they are about as large as the agents' own batches, by whose size workers decide when to commit.
        batch = encode_batch(
            encode_columns(columns),
            device=sender,
            epoch=self._epoch,
            seq=self._seqs[partition],
            rows=columns[0].rows,
            stream="readings",
            shared=True,
            compress=False,
        )
        self._producer.append(LOG_BATCHES, partition, sender.encode(), batch, self._note_result)
        return columns[0].rows

    def _note_result(self, _offset: int, _time_ms: int, error: Exception | None) -> None:
        if error is not None:
            self._errors.append(error)
