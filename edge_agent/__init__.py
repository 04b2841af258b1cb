"""What runs on a device: functions, spool and uplink.

For authors of functions:

    from edge_agent import every

    @every(1.0)
    def room():
        return {"temperature_c": 21.5, "humidity_percent": 40}

For their tests: `FunctionKit`. docs/functions.md tells it all.

**Delivery**: rows are promised once the agent's spool has accepted them, see `edge_agent/spool/spool.py`.
**Bounds**: importing this package loads nothing but the standard library; `edgewater/limits.py` has the numbers.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .functions.api import Message, Readings, every, on_stream, on_topic, readings
    from .testing import FunctionKit

__all__ = ["FunctionKit", "Message", "Readings", "every", "on_stream", "on_topic", "readings"]


def __getattr__(name: str) -> Any:
    """The public names, loaded at first use: most processes of the agent need none of them."""
    if name not in __all__:
        from edgewater.import_guard import no_attribute

        raise no_attribute(__name__, name)
    if name == "FunctionKit":
        from .testing import FunctionKit

        return FunctionKit
    from .functions import api

    return getattr(api, name)
