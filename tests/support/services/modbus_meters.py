"""Simulate power meters behind one Modbus TCP address on 127.0.0.1.

Meter N has the voltage 200 + N. Its energy is the number of its answers so far, so each row can be accounted for.
"""

import asyncio
import struct
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial

from pymodbus.constants import ExcCodes
from pymodbus.server import ModbusTcpServer
from pymodbus.simulator import DataType, SimData, SimDevice

from tests.support.ports import free_port
from tests.support.wait import DEADLINE_S

UNITS = range(1, 31)


@dataclass
class Meters:
    """The simulated meters. A request for a unit in `dead` gets an error, and one in `mute` gets no response."""

    port: int
    dead: set[int] = field(default_factory=set)
    mute: set[int] = field(default_factory=set)
    answers: Counter[int] = field(default_factory=Counter)
    refusals: Counter[int] = field(default_factory=Counter)

    async def read(
        self, unit: int, _function: int, _start: int, _address: int, _count: int, registers: list[int], _values: object
    ) -> ExcCodes | None:
        if unit in self.dead:
            self.refusals[unit] += 1
            return ExcCodes.GATEWAY_NO_RESPONSE
        self.answers[unit] += 1
        registers[:4] = struct.unpack(">4H", struct.pack(">2f", 200 + unit, self.answers[unit]))
        return None

    def filter_packet(self, is_response: bool, packet: bytes) -> bytes:
        return b"" if is_response and packet[6] in self.mute else packet


@contextmanager
def run_meters() -> Iterator[Meters]:
    meters = Meters(free_port())
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()

    async def start() -> ModbusTcpServer:
        registers = SimData(0, values=[0.0, 0.0], datatype=DataType.FLOAT32)
        devices = [SimDevice(unit, simdata=[registers], action=partial(meters.read, unit)) for unit in UNITS]
        server = ModbusTcpServer(devices, address=("127.0.0.1", meters.port), trace_packet=meters.filter_packet)
        await server.serve_forever(background=True)
        return server

    try:
        server = asyncio.run_coroutine_threadsafe(start(), loop).result(DEADLINE_S)
        try:
            yield meters
        finally:
            asyncio.run_coroutine_threadsafe(server.shutdown(), loop).result(DEADLINE_S)
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
