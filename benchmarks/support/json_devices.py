"""Simulate sensors that publish JSON, with the options and the readings of simulated_devices.py."""

import json
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.support.line_protocol_devices import LineConnection
from benchmarks.support.simulated_devices import NAMES, Device, main, value_of


class JsonDevice(Device):
    """Encodes one reading of each name as an object, with the time in milliseconds."""

    def encode_message(self, seq: int, time_us: int) -> bytes:
        readings = {name: value_of(self.number, seq, row) for row, name in enumerate(NAMES)}
        return json.dumps({"at": time_us // 1000, **readings}, separators=(",", ":")).encode()


if __name__ == "__main__":
    sys.exit(main(JsonDevice, LineConnection))
