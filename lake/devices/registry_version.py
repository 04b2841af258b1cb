"""Notice changes of the device registry, erased devices and dead letters, without importing pyarrow or DuckDB."""

from edgewater.system.clock import SystemClock
from lake.transaction_log.identity import find_lake
from lake.transaction_log.log import TransactionLog
from lake.transaction_log.object_store_log import open_transaction_log

# These are repeated here because `registry_tables.py` and `tombstones.py` import pyarrow.
_DEVICES = "edgewater_devices"
_TOMBSTONES_POSITION = "edgewater_devices/erased", 0


class RegistryVersionReader:
    """Follows the transaction log of the lake at `location`, which need not exist yet. It is not thread-safe."""

    def __init__(self, location: str) -> None:
        self._location = location
        self._log: TransactionLog | None = None

    def read(self, *, polls: bool = False) -> tuple[int | None, int | None]:
        """Return a value that changes when a device's details change or a device is erased.

        With `polls`, a change that another machine made in an object store may show a minute late.
        Raise an EdgewaterError or OSError if the lake cannot be read.
        """
        log = self._open_log()
        state = log.poll() if polls else log.refresh()
        tombstones = state.chains.get(_TOMBSTONES_POSITION)
        return (
            state.published.versions.get(_DEVICES) if state.published else None,
            tombstones.transaction if tombstones else None,
        )

    def poll_table_version(self, table: str) -> int | None:
        """Return a table's published version, or None if it is empty. Errors and delays are as for `read()`."""
        state = self._open_log().poll()
        has_files = table in state.tables and bool(state.tables[table].files)
        return state.published.versions.get(table) if state.published and has_files else None

    def _open_log(self) -> TransactionLog:
        if self._log is None:
            clock = SystemClock()
            storage, _, parameters = find_lake(self._location, clock, create=False)
            self._log = open_transaction_log(storage, parameters, clock, writer="", polls=True)
        return self._log
