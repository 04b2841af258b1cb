"""The lake: Delta tables that change atomically through one transaction log, and SQL queries over their snapshots.

The exported names are imported on first use, so that the command line can print its help without loading pyarrow,
deltalake and duckdb.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from edgewater.import_guard import missing_attribute_error

if TYPE_CHECKING:
    from lake.api import open  # noqa: A004 - read as `lake.open`, as in the standard library
    from lake.handle import Lake
    from lake.query.result import Result
    from lake.snapshot import Snapshot, Table
    from lake.user_transactions.commit import ConflictError
    from lake.user_transactions.transaction import Transaction

__all__ = [
    "ConflictError",
    "Lake",
    "Result",
    "Snapshot",
    "Table",
    "Transaction",
    "open",
]

_MODULES = {
    "ConflictError": "user_transactions.commit",
    "Lake": "handle",
    "Result": "query.result",
    "Snapshot": "snapshot",
    "Table": "snapshot",
    "Transaction": "user_transactions.transaction",
    "open": "api",
}


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise missing_attribute_error(__name__, name)
    return getattr(import_module(f"lake.{_MODULES[name]}"), name)
