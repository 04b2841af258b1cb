"""Give replayed rows the arrival time by which a table with `final=` judges them."""

from collections.abc import Sequence

import pyarrow as pa

from edgewater.protocol.streams import DEAD_LETTERS
from lake.snapshots.catalog import CatalogEntry

from .source_gaps import list_input_streams


def date_replayed_rows(catalog: Sequence[CatalogEntry], table: str, rows: pa.Table, now_us: int) -> pa.Table:
    """Return `rows` as received now, if a final table reads them.

    With the time of its dead letter, a row of a written window would be neither in the result nor late.
    """
    index = rows.schema.get_field_index("received_at")
    if table == DEAD_LETTERS or index < 0 or not pa.types.is_timestamp(rows.field(index).type):
        return rows
    if table not in list_input_streams(catalog, [entry.name for entry in catalog if entry.kind == "final"]):
        return rows

    now = pa.scalar(now_us, pa.timestamp("us", tz="UTC")).cast(rows.field(index).type)
    return rows.set_column(index, rows.field(index), pa.repeat(now, rows.num_rows))
