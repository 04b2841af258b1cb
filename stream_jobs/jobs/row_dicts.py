"""Convert Arrow batches to the dicts that stateful steps and alarm rules get."""

from collections.abc import Iterable
from itertools import repeat
from typing import Any

import pyarrow as pa

from edgewater.limits import TIME_US_MAX, TIME_US_MIN
from edgewater.protocol.time_units import us_to_datetime


def iter_row_dicts(batch: pa.RecordBatch) -> Iterable[dict[str, Any]]:
    """Convert a batch to dicts like `to_pylist()`, but five times faster for timestamps.

    A timestamp outside the supported range becomes None.
    """
    names = batch.schema.names
    columns = []
    for column in batch.columns:
        if pa.types.is_timestamp(column.type) and column.type.unit == "us":
            numbers = column.cast(pa.int64()).to_pylist()
            times = {us: us_to_datetime(us) for us in {*numbers} if us is not None and TIME_US_MIN <= us <= TIME_US_MAX}
            columns.append([*map(times.get, numbers)])
        else:
            columns.append(column.to_pylist())
    return map(dict, map(zip, repeat(names), zip(*columns, strict=True)))
