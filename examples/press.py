"""Read two nodes from the OPC UA server of a press.

Install and run it:  pip install '.[opcua]'   # in your clone of Edgewater
                     edgewater agent run examples/press.py --device press-1 --mqtt mqtt://127.0.0.1:1883
"""

from __future__ import annotations

from typing import Any

from asyncua.sync import Client

from edgewater import every

NODES = {"pressure": "ns=2;s=Press.Pressure", "running": "ns=2;s=Press.Running"}


@every(5)
def press() -> dict[str, Any]:
    """Connect on every call, so that reading resumes by itself after the server was offline."""
    with Client("opc.tcp://192.168.1.30:4840") as client:
        return {name: client.get_node(node).read_value() for name, node in NODES.items()}
