"""List the tables and views for the SQL page, in the order in which people look for them, and the functions."""

from typing import Any

from edgewater_server.console.network_sql import MEMORY_BYTES, TIMEOUT_S
from lake.query.limits import QueryLimits
from lake.query.macros.definitions import MACRO_NAMES
from lake.query.syntax.sql_parser import list_function_names, list_reserved_words
from lake.query.syntax.table_functions import ALLOWED_TABLE_FUNCTIONS, TABLELESS_FUNCTIONS
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.views.table_listing import list_tables

_BUILTIN_ORDER = (
    "readings", "readings_text", "readings_all", "wide", "latest", "readings_1m", "readings_1h", "devices",
    "device_readings", "dead_letters", "skipped", "clock_corrections",
)  # fmt: skip


def describe_tables_for_page(snapshot: InternalSnapshot) -> dict[str, Any]:
    """Return the users' own tables and views by name, then the built-in ones, and then the internal ones."""
    ranks = {name: rank for rank, name in enumerate(_BUILTIN_ORDER)}
    tables = list_tables(snapshot, QueryLimits(TIMEOUT_S, MEMORY_BYTES))
    tables.sort(key=lambda table: (table.is_internal, ranks.get(table.name, -1), table.name))
    return {
        "tables": [
            {
                "name": table.name,
                "columns": table.schema.names,
                "is_view": table.is_view,
                "is_internal": table.is_internal,
                "error": table.error,
            }
            for table in tables
        ],
        "reserved_words": list_reserved_words(),
        "functions": sorted({*list_function_names(), *TABLELESS_FUNCTIONS}),
        "macros": [{"name": name, "is_table": name in ALLOWED_TABLE_FUNCTIONS} for name in MACRO_NAMES],
        "is_empty": not snapshot.tables,
    }
