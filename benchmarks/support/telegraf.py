"""Start Telegraf, and run it as a subscriber that writes MQTT messages to a Parquet file."""

import json
import os
import subprocess
import time
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds

from tests.support.wait import until

from .sensors import Sensor
from .stored_rows import build_rows

TELEGRAF = "Telegraf"
TIMEOUT_S = 120
_ENVIRONMENT = {"GOGC": "400"}
"""Fewer garbage collections make Telegraf faster, and cost it memory."""
_CONSUMER = """
[agent]
  flush_interval = "{flush_interval_ms}ms"
  metric_batch_size = 5000
  metric_buffer_limit = {buffer_metrics}
  omit_hostname = true
[[outputs.parquet]]
  directory = "{directory}"
[[inputs.mqtt_consumer]]
  servers = ["tcp://127.0.0.1:{port}"]
  topic_tag = ""
  client_id = "telegraf"
  persistent_session = true
  qos = 1
  max_undelivered_messages = 10000
"""
LINE_PROTOCOL = """
  topics = ["plant/+/state"]
  data_format = "influx"
"""


def configure_json(sensor: Sensor) -> str:
    """Return the settings of mqtt_consumer that store all of a sensor's readings, with their device and time."""
    # The parser drops the texts that are not listed.
    return f"""
  topics = ["{sensor.topic}"]
  data_format = "json"
  json_time_key = "{sensor.time_key}"
  json_time_format = "{sensor.telegraf_time_format}"
  json_string_fields = {json.dumps([_get_column_name(name) for name in sensor.text_fields])}
  [[inputs.mqtt_consumer.topic_parsing]]
    topic = "{sensor.topic}"
    tags = "_/device/_"
"""


def _get_column_name(reading: str) -> str:
    return reading.replace(".", "_")


def start_telegraf(
    program: str, folder: Path, config: str, ready_message: str, cleanup: ExitStack
) -> subprocess.Popen[bytes]:
    """Run Telegraf until `cleanup` closes. Return when it has logged `ready_message`."""
    config_path = folder / "telegraf.conf"
    config_path.write_text(config)
    log = folder / "telegraf.log"
    with log.open("w") as errors:
        command = [program, "--config", str(config_path)]
        process = subprocess.Popen(command, stderr=errors, env=os.environ | _ENVIRONMENT)
    cleanup.enter_context(process)
    cleanup.callback(process.terminate)

    until(lambda: ready_message in log.read_text() or process.poll() is not None, TIMEOUT_S, TELEGRAF)
    if process.poll() is not None:
        raise SystemExit(f"Telegraf did not start:\n{log.read_text()}")
    return process


class TelegrafConsumer:
    """Subscribes to the broker on `port`. `input_settings` is LINE_PROTOCOL or a result of `configure_json`."""

    def __init__(
        self,
        program: str,
        folder: Path,
        port: int,
        input_settings: str,
        cleanup: ExitStack,
        *,
        buffer_metrics: int = 20_000,
        flush_interval_ms: int = 100,
    ) -> None:
        self._files = folder / "files"
        config = _CONSUMER.format(
            port=port, directory=self._files, buffer_metrics=buffer_metrics, flush_interval_ms=flush_interval_ms
        )
        self._process = start_telegraf(program, folder, config + input_settings, "Connected", cleanup)
        self.pid = self._process.pid
        time.sleep(1)  # It subscribes after connecting, and does not log that.

    def stop(self) -> None:
        """Stop Telegraf. Only then does it close its file, so that the file can be read."""
        self._process.terminate()
        self._process.wait(TIMEOUT_S)

    def read_table(self) -> pa.Table:
        """Return the file's content, which has a column for each reading's name."""
        return ds.dataset(self._files).to_table()

    def read_rows(self, names: Iterable[str]) -> pa.Table:
        """Return a row for each stored reading with one of these names."""
        table = self.read_table()
        columns = {name: table[_get_column_name(name)] for name in names}
        return build_rows(table["device"], pc.divide(table["timestamp"], 1000), columns)
