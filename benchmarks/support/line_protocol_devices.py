"""Simulate devices that publish InfluxDB's line protocol, with the options and the readings of simulated_devices.py.

These devices send no hello, and the broker's PUBACK is their only acknowledgement.
"""

import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.support.simulated_devices import NAMES, Connection, Device, main, text, value_of
from edgewater.errors import DecodeError
from stream_jobs.ingest.mqtt_client.packets import Publish

_CONNACK_ACCEPTED = b"\x20\x02\x00\x00"
_PUBACK = 0x40


class LineDevice(Device):
    """Encodes a batch as one line for each time."""

    def encode_message(self, seq: int, time_us: int) -> bytes:
        lines = []
        for tick, first in enumerate(range(0, self.rows, len(NAMES))):
            readings = zip(NAMES, range(first, self.rows), strict=False)
            fields = ",".join(f"{name}={value_of(self.number, seq, row)}" for name, row in readings)
            lines.append(f"r,device={self.name} {fields} {time_us + tick}000")
        return "\n".join(lines).encode()


class LineConnection(Connection):
    """Publishes without a subscription. A broker acknowledges the messages of a connection in their order."""

    def on_packet(self, received: Publish | bytes) -> None:
        if received == _CONNACK_ACCEPTED:
            self.device.welcome = True
            self.answered.set_result(None)
        elif not isinstance(received, Publish) and received[0] == _PUBACK:
            self.device.trim(self.device.trimmed + 1, time.monotonic())
        else:
            raise DecodeError(f"unexpected packet {received!r}")
        self.send()

    def send(self) -> None:
        for message in self.device.to_send():
            self._publish(text(f"plant/{self.device.name}/state"), message)


if __name__ == "__main__":
    sys.exit(main(LineDevice, LineConnection))
