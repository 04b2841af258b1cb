"""The table `job_catalog`: which job owns each table, and how the table is defined."""

from collections.abc import Iterable, Mapping
from typing import Any, Literal

import msgspec
import pyarrow as pa

from edgewater.protocol.streams import PARTIALS_SUFFIX
from lake.tables.schema import JOB_CATALOG
from lake.tables.sql_quoting import quote_identifier

Kind = Literal["view", "batch", "stored", "final", "keyed", "paused"]
"""A definition is `paused` if migration found that its table has another writer. Nothing runs it."""
KIND_NAMES = {
    "view": "a query",
    "batch": "the table of a step",
    "stored": "a stored query",
    "final": "a final query",
    "keyed": "the table of a stored or key= step",
    "paused": "a paused table",
}
CATALOG_POSITION = f"{JOB_CATALOG}/writer"
"""The position that every change to the catalog advances, and every transaction that relies on the catalog."""
_OWNED_KINDS = ("stored", "final", "keyed")

_SCHEMA = pa.schema([(name, pa.string()) for name in ("name", "job", "job_name", "kind", "query", "reads", "options")])


class CatalogEntry(msgspec.Struct, frozen=True, kw_only=True):
    """One table of one job. Only batch steps and paused definitions can share a table with another job.

    Attributes:
        job: The job's id, which is its first name. Consumer positions and groups are named after it.
        job_name: The job's current name.
        query: The SELECT that defines the table. It is empty for a step.
        reads: The tables, views or streams that the definition names.
        options: JSON values that depend on the kind.
    """

    name: str
    job: str
    job_name: str
    kind: Kind
    query: str = ""
    reads: tuple[str, ...] = ()
    options: dict[str, Any] = {}

    @property
    def progress_name(self) -> str:
        """The name under which the progress is stored. All tables of a stateful step share that of the first."""
        return str(self.options.get("step", self.name))

    @property
    def select(self) -> str:
        """The query, or for a step a SELECT of its input."""
        return self.query or f"FROM {quote_identifier(self.reads[0])}"

    @property
    def timezone(self) -> str:
        """The zone in which the query runs. It is the project's, unless the entry had to keep an earlier one."""
        return str(self.options.get("timezone", "UTC"))

    def with_timezone(self, timezone: str) -> CatalogEntry:
        options = {**self.options, "timezone": timezone}
        if timezone == "UTC":
            del options["timezone"]  # The entries of earlier releases must stay equal.
        return msgspec.structs.replace(self, options=options)

    def reads_table(self, table: str) -> bool:
        return table in self.reads or table + PARTIALS_SUFFIX in self.reads


def encode_catalog(entries: Iterable[CatalogEntry]) -> pa.Table:
    rows = [
        msgspec.structs.asdict(entry)
        | {"reads": ",".join(entry.reads), "options": msgspec.json.encode(entry.options, order="sorted").decode()}
        for entry in entries
    ]
    return pa.Table.from_pylist(rows, _SCHEMA)


def decode_catalog(rows: pa.Table) -> tuple[CatalogEntry, ...]:
    """Return the entries, sorted by table and job."""
    entries = [
        CatalogEntry(
            **row
            | {"reads": tuple(filter(None, row["reads"].split(","))), "options": msgspec.json.decode(row["options"])}
        )
        for row in rows.select(_SCHEMA.names).to_pylist()
    ]
    return tuple(sorted(entries, key=lambda entry: (entry.name, entry.job)))


def find_owners(catalog: Iterable[CatalogEntry]) -> dict[str, CatalogEntry]:
    """Return the entries of the tables that only the engine writes, by table."""
    return {entry.name: entry for entry in catalog if entry.kind in _OWNED_KINDS}


def find_readers(catalog: Iterable[CatalogEntry], tables: Iterable[str]) -> list[CatalogEntry]:
    """Return the entries that read one of `tables`, directly or through views and other tables."""
    unvisited = [*catalog]
    pending = [*tables]
    readers = []
    while pending:
        table = pending.pop()
        direct_readers = [entry for entry in unvisited if entry.reads_table(table)]
        unvisited = [entry for entry in unvisited if not entry.reads_table(table)]
        readers += direct_readers
        pending += [entry.name for entry in direct_readers]
    return readers


def find_reader_kinds(catalog: Iterable[CatalogEntry], tables: Iterable[str]) -> set[Kind]:
    """Return the kinds of the engine's tables among the readers of `tables`."""
    return {entry.kind for entry in find_readers(catalog, tables) if entry.kind in _OWNED_KINDS}


def find_view_zone(catalog: Iterable[CatalogEntry], name: str) -> str:
    """Return the zone of the view `name`, or UTC if it is anything else."""
    return next((entry.timezone for entry in catalog if entry.name == name and entry.kind == "view"), "UTC")


def find_job_id(catalog: Iterable[CatalogEntry], job_name: str) -> str | None:
    """Return the id of the job that is now called `job_name`, or None if there is no such job."""
    return next((entry.job for entry in catalog if entry.job_name == job_name), None)


def sort_by_dependency(reads: Mapping[str, Iterable[str]], roots: Iterable[str] | None = None) -> list[str]:
    """Return the keys of `reads`, or those that `roots` need, each after those it reads. A cycle is cut anywhere."""
    ordered: list[str] = []
    seen: set[str] = set()

    def visit(name: str) -> None:
        if name in reads and name not in seen:
            seen.add(name)
            for dependency in reads[name]:
                visit(dependency)
            ordered.append(name)

    for name in reads if roots is None else roots:
        visit(name)
    return ordered


def list_upstream_names(catalog: Iterable[CatalogEntry], names: Iterable[str]) -> set[str]:
    """Return `names`, and the names of all tables and views from which jobs compute them."""
    reads = {entry.name: entry.reads for entry in catalog}
    upstream = set()
    pending = [*names]
    while pending:
        name = pending.pop()
        upstream.add(name)
        pending += reads.pop(name, ())
    return upstream
