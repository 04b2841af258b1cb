"""Run a typical site on Mosquitto, a forwarder and InfluxDB 1.x.

It has a continuous query and a dashboard's two queries, but no steps, alarms or web pages.
"""

import contextlib
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from benchmarks.support.site_load import PAGE_POLL_S, Sensors, repeat_in_background, request
from tests.support.ports import free_port, listens
from tests.support.services.mosquitto import Mosquitto
from tests.support.wait import until

# Debian's build has its own setting against reports of usage.
_SETTINGS = """
reporting-disabled = true
reporting-enabled = false
bind-address = "127.0.0.1:{backup_port}"
[meta]
dir = "meta"
[data]
dir = "data"
wal-dir = "wal"
query-log-enabled = false
[monitor]
store-enabled = false
[http]
bind-address = "127.0.0.1:{port}"
log-enabled = false
[logging]
level = "error"
suppress-logo = true
"""
_MEANS = "SELECT mean(value) INTO means FROM temperature GROUP BY time(1m), device"
_PANELS = (
    "SELECT last(value) FROM temperature GROUP BY device",
    "SELECT mean(value) FROM temperature WHERE time > now() - 1d GROUP BY time(5m), device fill(none) SLIMIT 12",
)


class PeerSite:
    """The three programs, with their data in `folder`. They end with `cleanup`."""

    def __init__(self, folder: Path, cleanup: contextlib.ExitStack) -> None:
        broker = cleanup.enter_context(Mosquitto(folder))

        self._port = free_port()
        (folder / "influxdb.conf").write_text(_SETTINGS.format(port=self._port, backup_port=free_port()))
        database = cleanup.enter_context(subprocess.Popen(["influxd", "-config", "influxdb.conf"], cwd=folder))
        cleanup.callback(database.terminate)
        until(lambda: listens("127.0.0.1", self._port), what="InfluxDB")
        self._query("CREATE DATABASE site")
        self._query(f"CREATE CONTINUOUS QUERY means ON site BEGIN {_MEANS} END")

        command = [sys.executable, Path(__file__).with_name("influx_forwarder.py"), str(broker.port), str(self._port)]
        forwarder = cleanup.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        cleanup.callback(forwarder.terminate)
        forwarder.stdout.readline()

        self.pids = [broker.pid, database.pid, forwarder.pid]
        self._sensors = cleanup.enter_context(contextlib.closing(Sensors(broker.port)))

    def name_processes(self) -> dict[int, str]:
        """Return the programs' names by process id."""
        return dict(zip(self.pids, ("Mosquitto", "InfluxDB", "forwarder"), strict=True))

    def _query(self, text: str) -> list[dict[str, Any]]:
        (result,) = request(self._port, f"/query?{urlencode({'db': 'site', 'q': text})}", "POST")["results"]
        if "error" in result:
            raise RuntimeError(f"InfluxDB refused `{text}`: {result['error']}")
        return result.get("series", [])

    def _poll_panels(self) -> float:
        for query in _PANELS:
            self._query(query)
        return PAGE_POLL_S

    @contextlib.contextmanager
    def use(self) -> Iterator[None]:
        """Send the sensors' messages, and repeat the dashboard's queries."""
        with repeat_in_background(self._sensors.send_next), repeat_in_background(self._poll_panels):
            yield

    def check(self) -> None:
        """Raise AssertionError unless the database has every message."""

        def count_points() -> int:
            (series,) = self._query("SELECT count(value) FROM temperature")
            return series["values"][0][1]

        until(lambda: count_points() == self._sensors.sent, what="all messages in InfluxDB")
