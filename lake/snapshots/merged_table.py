"""The view through which queries read a stored table. `merging.py` builds it."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from lake.query.limits import QueryLimits
from lake.query.relations import Relation
from lake.snapshots.catalog import CatalogEntry
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.records import Column
from lake.transaction_log.regions import Region


@dataclass(frozen=True, slots=True)
class MergedTable:
    """The view that readers get for a stored table.

    Attributes:
        select: The view's SELECT. It reads the stored rows under `name_stored_rows()`. None needs no view.
        recomputed: The beginning of `select` that evaluates the job's definition, if any. It has `columns`.
        carried: In-memory relations that the SELECT reads.
        reads: The tables that the SELECT reads.
        changed: The results that may differ from the stored rows.
        device_inputs: The inputs of `recomputed` of which a `device`'s results need only that device's rows.
        find_failure: Returns why `recomputed` fails, with the device that causes it, or "" if it works.
        refusal: The error of every query, if the stored rows are out of date and no others can be computed.
        is_paused: Whether readers get the stored rows although they may be out of date.
    """

    entry: CatalogEntry
    select: str | None
    carried: tuple[Relation, ...] = ()
    reads: tuple[str, ...] = ()
    changed: Region = ()
    recomputed: str = ""
    columns: tuple[Column, ...] = ()
    device_inputs: frozenset[str] = frozenset()
    find_failure: Callable[[QueryLimits], str] | None = None
    refusal: str = ""
    is_paused: bool = False

    def build_relations(
        self, stored: Relation | None, *, materialize: bool = False, condition: str | None = None
    ) -> list[Relation]:
        """Return the view, after the relations that it reads.

        With `materialize`, the recomputed rows are a table, so that they do not depend on the reader's time zone. It
        has only the rows that meet the SQL `condition`.
        """
        assert self.select is not None, "the table needs no view"
        name = self.entry.name
        define = partial(Relation, files=None, job=self.entry.job_name, timezone=self.entry.timezone)
        select = self.select
        inputs = [*self.carried, *([] if stored is None else [replace(stored, name=name_stored_rows(name))])]
        if materialize and self.recomputed:
            needed = self.recomputed if condition is None else f"FROM ({self.recomputed}) WHERE {condition}"
            rows = define(f"{name} recomputed", self.columns, select=needed, is_materialized=True)
            inputs.append(rows)
            select = f"FROM {quote_identifier(rows.name)}{select.removeprefix(self.recomputed)}"
        return [*inputs, define(name, () if stored is None else stored.columns, select=select)]


def name_stored_rows(table: str) -> str:
    return f"{table} as stored"
