"""Report 30 power meters behind one Modbus TCP address as 30 devices.

Install and run it:  pip install '.[modbus]'   # in your clone of Edgewater
                     edgewater agent run examples/modbus_gateway.py --device gw1 --mqtt mqtt://127.0.0.1:1883
"""

from __future__ import annotations

from collections.abc import Iterator

from pymodbus.client import ModbusTcpClient
from pymodbus.exceptions import ModbusIOException

from edgewater import child, every

UNITS = range(1, 31)


@every(5, timeout=60)
def meters() -> Iterator[object]:
    """Skip a meter that does not answer, so that it raises its own silence alarm and the others are stored."""
    unanswered = 0
    with ModbusTcpClient("192.168.1.20", port=502, timeout=1, retries=0) as client:
        for unit in UNITS:
            try:
                response = client.read_input_registers(0, count=4, device_id=unit)
            except ModbusIOException:
                unanswered += 1
                continue
            if not response.isError():
                voltage, energy = client.convert_from_registers(response.registers, client.DATATYPE.FLOAT32)
                yield child(f"meter-{unit}", {"voltage": voltage, "energy": energy})

    if unanswered == len(UNITS):
        raise TimeoutError("no meter answers")
