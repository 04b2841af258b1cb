"""Read the voltage and the current from a power meter over Modbus TCP.

Install and run it:  pip install '.[modbus]'   # in your clone of Edgewater
                     edgewater agent run examples/power_meter.py --device meter-1 --mqtt mqtt://127.0.0.1:1883
"""

from __future__ import annotations

from pymodbus.client import ModbusTcpClient

from edgewater import every


@every(5, timeout=30)
def meter() -> dict[str, float]:
    """Connect on every call, so that reading resumes by itself after the meter was offline."""
    with ModbusTcpClient("192.168.1.20", port=502, retries=0) as client:
        response = client.read_input_registers(0, count=4)
    if response.isError():
        raise ValueError(f"the meter refuses: {response}")
    voltage, current = client.convert_from_registers(response.registers, client.DATATYPE.FLOAT32)
    return {"voltage": voltage, "current": current}
