"""Run VictoriaMetrics under a load, without queries and alarms, and check what it has stored."""

import dataclasses
import http.client
import json
import time
from contextlib import ExitStack, closing
from pathlib import Path
from urllib.parse import urlencode

import numpy as np

from benchmarks.support.measure import Meter
from benchmarks.support.slow_readings import NAMES, Integers, SlowFleet
from tests.support.ports import free_port, listens
from tests.support.processes import Product
from tests.support.wait import until

from .load import TICKS_PER_S, Load
from .outcome import Outcome, Sample
from .remote_write import RemoteWriteEncoder

VICTORIA_METRICS = "victoria-metrics"
_TIMEOUT_S = 300
_REQUEST_MESSAGES_MAX = 1000
"""Its own agent also sends 10,000 samples at a time."""
_SAMPLE_TICKS = 2 * TICKS_PER_S
_COMPARED_DEVICES = 50
_HOUR_MS = 3_600_000
_DAY_MS = 24 * _HOUR_MS


def _avoid_midnight(fleet: SlowFleet, load: Load) -> SlowFleet:
    """Move the times to the start of the day before if the run reaches into the hour before midnight UTC.

    VictoriaMetrics then indexes all current series for the next day, which would overstate its lasting cost.
    """
    end_ms = int(fleet.compute_times_ms(np.array([load.messages]))[0])
    if fleet.start_ms // _DAY_MS == (end_ms + _HOUR_MS) // _DAY_MS:
        return fleet
    return dataclasses.replace(fleet, start_ms=(fleet.start_ms // _DAY_MS - 1) * _DAY_MS)


class VictoriaRun:
    """The server, which runs until `check()`, or until `cleanup` closes. Its rows' delay is that of its answers."""

    def __init__(self, load: Load, fleet: SlowFleet, folder: Path, cleanup: ExitStack) -> None:
        self.outcome = Outcome(VICTORIA_METRICS, load)
        self._load = load
        self._fleet = _avoid_midnight(fleet, load)
        self._encoder = RemoteWriteEncoder(self._fleet)

        self._port = free_port()
        options = [f"-httpListenAddr=127.0.0.1:{self._port}", f"-storageDataPath={folder / 'data'}"]
        command = [VICTORIA_METRICS, *options, "-retentionPeriod=10y"]
        self._server = cleanup.enter_context(Product(folder, VICTORIA_METRICS, command, end_timeout_s=_TIMEOUT_S))
        until(lambda: listens("127.0.0.1", self._port), _TIMEOUT_S, "the port of VictoriaMetrics")
        self._write(np.arange(load.history))

    def _request(self, path: str, body: bytes = b"") -> str:
        with closing(http.client.HTTPConnection("127.0.0.1", self._port, timeout=_TIMEOUT_S)) as connection:
            connection.request("POST" if body else "GET", path, body)
            response = connection.getresponse()
            text = response.read().decode()
        if response.status >= http.HTTPStatus.MULTIPLE_CHOICES:
            raise SystemExit(f"WRONG: VictoriaMetrics answers {path} with {response.status}: {text}")
        return text

    def _write(self, messages: Integers) -> None:
        for first in range(0, len(messages), _REQUEST_MESSAGES_MAX):
            self._request("/api/v1/write", self._encoder.encode(messages[first : first + _REQUEST_MESSAGES_MAX]))

    def _sum_metrics(self, prefix: str) -> float:
        lines = self._request("/metrics").splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(prefix))

    def measure(self) -> None:
        """Send the load."""
        outcome = self.outcome
        meter = Meter({VICTORIA_METRICS: self._server.pid})
        outcome.samples.append(Sample(time.time(), 0, 0.0))

        readings = 0
        for tick in self._load.pace():
            self._write(tick.messages)
            readings += len(tick.messages) * len(NAMES)
            outcome.row_delays_s[tick.due_s] = time.time() - tick.due_s
            if (tick.number + 1) % _SAMPLE_TICKS == 0:
                outcome.samples.append(Sample(time.time(), readings, meter.stop()[VICTORIA_METRICS].cpu_s))
        outcome.costs = meter.stop()

    def check(self) -> None:
        """Note the bytes of a reading after a full merge, and stop the server.

        Exit unless it has the right number of samples, and the exact times and values of some devices.
        """
        readings = self._load.messages * len(NAMES)
        self._request("/internal/force_flush")
        self._request("/internal/force_merge")
        time.sleep(1)  # The merge starts in the background.
        until(lambda: not self._sum_metrics("vm_active_force_merges"), _TIMEOUT_S, "the merge of VictoriaMetrics")
        time.sleep(1)  # It caches the metrics of its storage for a second.

        if (stored := self._sum_metrics('vm_rows{type="storage/')) != readings:
            raise SystemExit(f"WRONG: VictoriaMetrics has {stored:,.0f} readings instead of {readings:,}")
        self.outcome.data_bytes = self._sum_metrics('vm_data_size_bytes{type="storage/') / readings
        self.outcome.index_bytes = self._sum_metrics('vm_data_size_bytes{type="indexdb') / readings

        senders = min(self._fleet.devices, self._load.messages)
        for device in np.linspace(0, senders - 1, _COMPARED_DEVICES, dtype=int).tolist():
            self._compare_device(device)
        self._server.terminate()

    def _compare_device(self, device: int) -> None:
        fleet = self._fleet
        messages = np.arange(device, self._load.messages, fleet.devices)
        times_ms = fleet.compute_times_ms(messages).tolist()
        expected = []
        for name, values in zip(NAMES, fleet.compute_values(messages).T.tolist(), strict=True):
            expected += [(name, time_ms, value) for time_ms, value in zip(times_ms, values, strict=True)]

        query = {"match[]": f'{{device="{fleet.device_names[device]}"}}', "start": 1, "end": times_ms[-1] // 1000 + 1}
        stored = []
        for series in map(json.loads, self._request(f"/api/v1/export?{urlencode(query)}").splitlines()):
            samples = zip(series["timestamps"], series["values"], strict=True)
            stored += [(series["metric"]["__name__"], time_ms, round(value, 6)) for time_ms, value in samples]
        if sorted(stored) != sorted(expected):
            raise SystemExit(
                f"WRONG: VictoriaMetrics has other readings of {fleet.device_names[device]} than were sent"
            )
