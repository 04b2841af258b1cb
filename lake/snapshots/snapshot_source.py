"""The interface that a local and a remote snapshot share. Code that may be given either must use only this."""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from datetime import datetime
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from threading import Event

    import pyarrow as pa

    from lake.query.engine import QueryParameters, ResultStream
    from lake.query.result import Result
    from lake.snapshots.internal_snapshot import Table


class SnapshotSource(Protocol):
    """Answers the calls of a `Snapshot`, which documents them. `InternalSnapshot` and `RemoteSnapshot` implement it."""

    @property
    def transaction(self) -> int: ...

    @property
    def timezone(self) -> str: ...

    @property
    def tables(self) -> tuple[str, ...]: ...

    @property
    def versions(self) -> dict[str, int]: ...

    def with_timezone(self, timezone: str | None) -> SnapshotSource: ...

    def files(self, table: str) -> list[str]: ...

    def rows(self, table: str) -> int: ...

    def table(self, table: str) -> Table: ...

    def scan(
        self,
        table: str,
        columns: Sequence[str] | None = None,
        device: str | None = None,
        start: datetime | str | None = None,
        end: datetime | str | None = None,
        *,
        timezone: str | None = None,
    ) -> pa.Table: ...

    def query(
        self,
        sql: str,
        parameters: QueryParameters | None = None,
        *,
        timeout_s: float | None = None,
        memory_bytes: int | None = None,
        timezone: str | None = None,
        cancel: Event | None = None,
    ) -> Result: ...

    def stream(
        self,
        sql: str,
        parameters: QueryParameters | None = None,
        *,
        timeout_s: float | None = None,
        memory_bytes: int | None = None,
        batch_rows: int | None = None,
        timezone: str | None = None,
        cancel: Event | None = None,
    ) -> AbstractContextManager[ResultStream]: ...

    def describe(
        self,
        sql: str,
        parameters: QueryParameters | None = None,
        *,
        timeout_s: float | None = None,
        memory_bytes: int | None = None,
        timezone: str | None = None,
        cancel: Event | None = None,
    ) -> pa.Schema: ...
