"""Build the batches in which a gateway sends the readings of its children."""

from collections.abc import Sequence

from edgewater.protocol import columns, wire
from tests.support.fakes.worker_fakes import NOW_US, epoch


def children_body(children: Sequence[str], values: Sequence[float] = (), time_us: int = NOW_US) -> bytes:
    """Return a body with one reading `voltage` for each of the short names `children`."""
    rows = len(children)
    return wire.encode_columns(
        [
            columns.string_column("device", children),
            columns.timestamp_column("ts", [time_us] * rows),
            columns.string_column("name", ["voltage"] * rows),
            columns.float_column("value", values or [230.0] * rows),
        ]
    )


def children_message(
    gateway: str, seq: int, children: Sequence[str], values: Sequence[float] = (), time_us: int = NOW_US
) -> bytes:
    """Return such a body as the batch `seq` of `gateway`."""
    body = children_body(children, values, time_us)
    return wire.encode_batch(
        body, device=gateway, epoch=epoch(), seq=seq, rows=len(children), stream="readings", children=True
    )
