"""Encode a fleet's messages as requests of Prometheus' remote write protocol, with little CPU time.

Every message has the same length as a protocol buffer, so a request is a repeated template with the values filled in.
"""

import numpy as np
import pyarrow as pa

from benchmarks.support.slow_readings import NAMES, Integers, SlowFleet

_TIME_BYTES = 6
"""The length of a time in milliseconds as a varint, from 1971 to 2109."""


def _encode_field(number: int, content: bytes) -> bytes:
    """Encode a field of text or a nested message that is shorter than 128 bytes."""
    return bytes([number << 3 | 2, len(content)]) + content


def _encode_label(name: str, value: str) -> bytes:
    return _encode_field(1, _encode_field(1, name.encode()) + _encode_field(2, value.encode()))


class RemoteWriteEncoder:
    """Makes each reading a sample of the series `NAME{device="..."}`."""

    def __init__(self, fleet: SlowFleet) -> None:
        self._fleet = fleet
        self._devices = np.array(fleet.device_names, "S").view(np.uint8).reshape(fleet.devices, -1)
        device = fleet.device_names[0]
        sample = _encode_field(2, b"\x09" + bytes(8) + b"\x10" + bytes(_TIME_BYTES))

        template = b""
        ends = []
        for name in NAMES:
            template += _encode_field(1, _encode_label("__name__", name) + _encode_label("device", device) + sample)
            ends.append(len(template))
        self._template = np.frombuffer(template, np.uint8)

        series_ends = np.array(ends)[:, None]
        self._device_places = series_ends - len(sample) - len(device) + np.arange(len(device))
        self._value_places = series_ends - _TIME_BYTES - 1 - 8 + np.arange(8)
        self._time_places = series_ends - _TIME_BYTES + np.arange(_TIME_BYTES)

    def encode(self, messages: Integers) -> bytes:
        """Return the body of a request."""
        fleet = self._fleet
        varints = (fleet.compute_times_ms(messages)[:, None] >> 7 * np.arange(_TIME_BYTES)) & 0x7F
        varints[:, :-1] |= 0x80
        values = fleet.compute_values(messages).astype("<f8")

        body = np.tile(self._template, (len(messages), 1))
        body[:, self._device_places] = self._devices[messages % fleet.devices][:, None]
        body[:, self._value_places] = values.view(np.uint8).reshape(len(messages), len(NAMES), 8)
        body[:, self._time_places] = varints[:, None]
        return bytes(pa.compress(body.tobytes(), "snappy", asbytes=True))
