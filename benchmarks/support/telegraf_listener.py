"""Run Telegraf as a server that takes line protocol over HTTP and appends it to a file."""

import re
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from tests.support.ports import free_port
from tests.support.wait import until

from .telegraf import start_telegraf

TIMEOUT_S = 120
CONFIG = """
[agent]
  flush_interval = "100ms"
  metric_batch_size = 5000
  metric_buffer_limit = {buffer_lines}
  omit_hostname = true
[[inputs.influxdb_v2_listener]]
  service_address = "127.0.0.1:{port}"
  token = "{token}"
[[outputs.file]]
  files = ["{output}"]
  use_batch_format = true
"""


class TelegrafListener:
    """Runs until `cleanup` closes. Telegraf drops lines when more than `buffer_lines` are waiting to be written."""

    def __init__(self, program: str, folder: Path, token: str, buffer_lines: int, cleanup: ExitStack) -> None:
        self.port = free_port()
        self._output = folder / "telegraf.out"
        config = CONFIG.format(port=self.port, token=token, buffer_lines=buffer_lines, output=self._output)
        self.pid = start_telegraf(program, folder, config, "Started HTTP listener", cleanup).pid
        self._reader = cleanup.enter_context(self._output.open("rb"))
        self._lines = 0

    def wait_for_lines(self, lines: int) -> float:
        """Wait until the file has this many lines, and return the Unix time at which the last was written."""
        until(lambda: self._count_lines() >= lines, TIMEOUT_S, "all lines in Telegraf's file", poll_s=0.1)
        return self._output.stat().st_mtime

    def _count_lines(self) -> int:
        self._lines += self._reader.read().count(b"\n")
        return self._lines

    def count_values(self) -> Counter[float]:
        """Return how often the file has each value of the fields `temperature0`, `temperature1` and so on."""
        return Counter(map(float, re.findall(rb"temperature\d+=([^, ]+)", self._output.read_bytes())))
