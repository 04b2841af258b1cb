"""The payloads of frames. They are MessagePack and Arrow IPC, so decoding them runs no code of the sender's."""

from collections.abc import Callable, Collection, Iterable
from dataclasses import fields, replace
from functools import lru_cache
from typing import TYPE_CHECKING, Any

import msgspec
import pyarrow as pa

from lake.query.limits import QueryLimits
from lake.query.parameters import Parameter
from lake.query.relations import Relation
from lake.stores.object_store_url import StoreAddress
from lake.transaction_log.records import Column

if TYPE_CHECKING:
    from pyarrow.fs import FileSystem

_ENCODED_FIELDS = ("columns", "reading_columns", "macros", "filesystem", "rows", "names")
_PLAIN_FIELDS = [field.name for field in fields(Relation) if field.name not in _ENCODED_FIELDS]


class SentRelation(msgspec.Struct):
    """A `Relation` on its way to a query process."""

    plain_fields: dict[str, Any]
    columns: tuple[Column, ...]
    reading_columns: tuple[Column, ...]
    macros: tuple[str, ...]
    has_names: bool
    store: StoreAddress | None = None
    rows: bytes | None = None

    @classmethod
    def encode(cls, relation: Relation) -> SentRelation:
        plain_fields = {name: getattr(relation, name) for name in _PLAIN_FIELDS}
        has_names = relation.names is not None
        sent = cls(plain_fields, relation.columns, relation.reading_columns, relation.macros, has_names)

        if relation.filesystem is not None:
            sent.store = relation.filesystem.address
        if relation.rows is not None:
            sent.rows = encode_rows(relation.rows.schema, relation.rows.to_batches()).to_pybytes()
        return sent

    def decode(self, request_names: Callable[[], Collection[str]]) -> Relation:
        return Relation(
            **self.plain_fields,
            columns=self.columns,
            reading_columns=self.reading_columns,
            macros=self.macros,
            names=request_names if self.has_names else None,
            filesystem=None if self.store is None else _open_store(self.store),
            rows=None if self.rows is None else pa.ipc.open_stream(self.rows).read_all(),
        )


class Query(msgspec.Struct):
    """The further arguments of `stream_query()`, and the lakes whose small files may be cached."""

    relations: list[SentRelation]
    parameters: list[Parameter] | dict[str, Parameter] | None
    batch_rows: int
    keep: bool
    schema_only: bool
    cached_lakes: list[str]


class Request(msgspec.Struct):
    """Runs `sql`. Without a `query`, it only checks the size of the syntax tree."""

    sql: str
    limits: dict[str, Any]
    query: Query | None


class End(msgspec.Struct):
    """The outcome of a request. `error` comes from `encode_error()`, and is empty after success."""

    error: bytes = b""
    cause: str = ""
    """DuckDB's own words for the error, from which the PostgreSQL port chooses its code."""
    is_reusable: bool = True


def encode_limits(limits: QueryLimits) -> dict[str, Any]:
    """Return the fields of the limits with which the query process calls the engine."""
    local_limits = replace(limits, is_confined=False)
    return {field.name: getattr(local_limits, field.name) for field in fields(limits) if field.name != "cancel"}


def encode_rows(schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> pa.Buffer:
    output = pa.BufferOutputStream()
    with pa.ipc.new_stream(output, schema) as writer:
        for batch in batches:
            writer.write_batch(batch)
    return output.getvalue()


@lru_cache(1)
def _open_store(address: StoreAddress) -> FileSystem:
    from lake.stores.store_filesystem import StoreFileSystem  # Most lakes are folders.

    return StoreFileSystem(address)
