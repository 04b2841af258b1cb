"""Decide by which columns Delta readers may skip a table's files.

deltalake takes a missing bound for the bound NULL, and then skips the file whatever it holds. Bounds are missing for
NaN, infinity and long text, and for a column that is newer than the file. So the table property `PROPERTY` lists only
the columns for which every file has bounds, and readers ignore the statistics of all others. A column leaves the list
before the first file without its bounds is committed, and never comes back. Parquet's own statistics still let readers
skip row groups by such a column.

A file without any bounds is never skipped, so it takes no column off the list."""

import re
from collections.abc import Iterable, Mapping
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from lake.transaction_log.records import ARRAY_TYPES, Column, File

PROPERTY = "delta.dataSkippingStatsColumns"

_UNSUPPORTED_TYPES = ("boolean", "binary", *ARRAY_TYPES)
"""Spark does not accept these in the list."""
_PLAIN_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
"""Other names would need quotes, which Delta readers do not parse alike."""


def eligible_columns(schema: Iterable[Column]) -> tuple[str, ...]:
    """Return the columns that a table without files can list."""
    return tuple(
        column.name for column in schema if column.type not in _UNSUPPORTED_TYPES and _PLAIN_NAME.fullmatch(column.name)
    )


def parse_columns(configuration: Mapping[str, str]) -> tuple[str, ...] | None:
    """Return the columns that a table's properties list, or None if the table has no list yet."""
    listed = configuration.get(PROPERTY)
    return None if listed is None else tuple(filter(None, listed.split(",")))


def bounded_in_files(columns: Iterable[str], files: Iterable[File]) -> tuple[str, ...]:
    """Return the `columns` that can stay on the list when `files` are added."""
    statistics = [file.stats for file in files if "minValues" in file.stats or "maxValues" in file.stats]
    return tuple(name for name in columns if all(_is_bounded(name, stats) for stats in statistics))


def _is_bounded(name: str, stats: Mapping[str, Any]) -> bool:
    has_bounds = name in stats.get("minValues", ()) and name in stats.get("maxValues", ())
    return has_bounds or stats.get("nullCount", {}).get(name) == stats["numRecords"]


def bounded_in_file_list(columns: Iterable[str], files: pa.Table) -> tuple[str, ...]:
    """Return the `columns` that a table with `files` (as from `delta.read_file_list()`) can list."""

    def is_bounded(name: str) -> bool:
        low = f"min.{name}"
        high = f"max.{name}"
        nulls = f"null_count.{name}"
        if not {low, high, nulls} <= set(files.column_names):
            return False
        has_bounds = pc.and_(pc.is_valid(files[low]), pc.is_valid(files[high]))
        has_only_nulls = pc.fill_null(pc.equal(files[nulls], files["num_records"]), False)
        return bool(pc.all(pc.or_(has_bounds, has_only_nulls)).as_py())

    return tuple(name for name in columns if not files.num_rows or is_bounded(name))
