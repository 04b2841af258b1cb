"""Run the Modbus example against a simulated machine."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from edgewater.testing import FunctionKit
from tests.support.ports import free_port
from tests.support.wait import DEADLINE_S

EXAMPLES = Path(__file__).parents[3] / "examples"


def example(name: str, machine: str, simulated: str, directory: Path) -> FunctionKit:
    """Load an example with its machine's address replaced by `simulated`."""
    text = (EXAMPLES / name).read_text("utf-8")
    assert text.count(machine) == 1
    (directory / name).write_text(text.replace(machine, simulated))
    return FunctionKit(directory / name)


@contextmanager
def power_meter(port: int, *values: float) -> Iterator[None]:
    """Run a Modbus server that has `values` in its first input registers, two registers per value."""
    from pymodbus.server import ModbusTcpServer
    from pymodbus.simulator import DataType, SimData, SimDevice

    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()

    async def start() -> ModbusTcpServer:
        registers = SimData(0, values=list(values), datatype=DataType.FLOAT32)
        server = ModbusTcpServer(SimDevice(1, simdata=[registers]), address=("127.0.0.1", port))
        await server.serve_forever(background=True)
        return server

    server = asyncio.run_coroutine_threadsafe(start(), loop).result(DEADLINE_S)
    try:
        yield
    finally:
        asyncio.run_coroutine_threadsafe(server.shutdown(), loop).result(DEADLINE_S)
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def test_modbus_example_reads_values_reconnects_and_raises_on_error_response(tmp_path: Path) -> None:
    from pymodbus.exceptions import ConnectionException

    port = free_port()
    kit = example("power_meter.py", '"192.168.1.20", port=502', f'"127.0.0.1", port={port}', tmp_path)
    for _ in range(2):
        with power_meter(port, 230.5, 1.25):
            kit.advance(5)
        with pytest.raises(ConnectionException):
            kit.advance(5)
    found = {(row["name"], row["value"]) for row in kit.rows("readings")}
    assert found == {("voltage", 230.5), ("current", 1.25)}
    with power_meter(port, 230.5), pytest.raises(ValueError, match="the meter refuses"):
        kit.advance(5)
