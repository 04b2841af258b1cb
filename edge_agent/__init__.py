"""The device side of Edgewater: user functions, the on-disk spool and the MQTT uplink.

A minimal function file looks like this:

    from edge_agent import every

    @every(1.0)
    def room():
        return {"temperature_c": 21.5, "humidity_percent": 40}

Use `FunctionKit` to test such a file. docs/functions.md is the full guide.

Guarantees: rows are durable once the agent's spool has accepted them (see `edge_agent/spool/spool.py`).

Importing this package loads only the standard library. The size limits are in `edgewater/limits.py`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .functions.api import Message, Readings, every, on_stream, on_topic, readings
    from .testing import FunctionKit

__all__ = ["FunctionKit", "Message", "Readings", "every", "on_stream", "on_topic", "readings"]


def __getattr__(name: str) -> Any:
    """Import the public names lazily, because most of the agent's processes do not need them."""
    if name not in __all__:
        from edgewater.import_guard import missing_attribute_error

        raise missing_attribute_error(__name__, name)
    if name == "FunctionKit":
        from .testing import FunctionKit

        return FunctionKit
    from .functions import api

    globals()[name] = value = getattr(api, name)
    return value
