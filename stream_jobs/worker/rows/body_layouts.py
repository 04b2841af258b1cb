"""Decode small batches by the layout of an earlier one.

Devices send the same columns and names again and again, so most bodies differ from an earlier one only in their times
and numbers. The layout of a body is everything else. If a body has a known layout, it would pass the same checks and
join the same group as the earlier one, so only its times and numbers are cut out.

Guarantees: a layout is learned only from a batch that has passed every check. It matches only a batch with the same
stream, body version and number of rows, and whose body is equal in every byte outside the values of its timestamp,
float64 and int64 columns. A batch of children must also be from the same gateway, whose name is part of theirs. The
caller verifies the checksums of every message.

Limits: only bodies of up to BODY_BYTES_MAX are matched, and at most LAYOUTS_MAX are examined for their layout.
"""

import struct
from itertools import pairwise

from msgspec.structs import replace

from edgewater.limits import KIB
from edgewater.protocol.wire import CHILDREN_VERSION, Header, locate_fixed_width_values
from stream_jobs.jobs.arrow_columns import DecodedBatch

BODY_BYTES_MAX = 2 * KIB
LAYOUTS_MAX = 1024


_Slots = list[tuple[int, int]]
"""For each fixed-width column, its position in the decoded batch and the index of its values among a body's pieces."""
_LayoutKey = tuple[str, int, str, int, tuple[bytes, ...]]


def _make_key(header: Header, pieces: tuple[bytes, ...]) -> _LayoutKey:
    gateway = header.device if header.body_version == CHILDREN_VERSION else ""
    return header.stream, header.body_version, gateway, header.rows, pieces[::2]


class BodyLayouts[G]:
    """The layouts seen in one micro-batch, each with the group `G` that its batches belong to."""

    def __init__(self) -> None:
        self._cutters: dict[tuple[int, int], struct.Struct] = {}
        """By (rows, body size), the format that cuts a body into pieces. The odd pieces are its values."""
        self._layouts: dict[_LayoutKey, tuple[G, DecodedBatch, _Slots]] = {}
        self._examined = 0

    def decode(self, header: Header, body: bytes, received_at_us: int) -> tuple[G, DecodedBatch] | None:
        """Return the group and the batch for a verified, uncompressed `body`, or None if its layout is unknown."""
        cutter = self._cutters.get((header.rows, len(body)))
        if cutter is None:
            return None
        pieces = cutter.unpack(body)
        layout = self._layouts.get(_make_key(header, pieces))
        if layout is None:
            return None
        group, example, slots = layout
        columns = example.columns.copy()
        for position, piece in slots:
            columns[position] = replace(columns[position], buffers=(pieces[piece],))
        return group, DecodedBatch(header, columns, received_at_us, example.unset_clock, example.devices)

    def learn(self, body: bytes, batch: DecodedBatch, group: G) -> None:
        """Remember that `body` was decoded to `batch` and added to `group`."""
        if len(body) > BODY_BYTES_MAX or self._examined >= LAYOUTS_MAX:
            return
        self._examined += 1
        header = batch.header
        spans = locate_fixed_width_values(body)
        if spans is None:
            return
        cuts = [0, *(cut for span in spans.values() for cut in span), len(body)]
        pattern = "".join(f"{end - start}s" for start, end in pairwise(cuts))
        cutter = self._cutters.setdefault((header.rows, len(body)), struct.Struct(pattern))
        if cutter.format != pattern:
            return  # Another body of this size has its values in other places.
        positions = {column.name: position for position, column in enumerate(batch.columns)}
        slots = [(positions[name], 2 * index + 1) for index, name in enumerate(spans)]
        self._layouts[_make_key(header, cutter.unpack(body))] = group, batch, slots
