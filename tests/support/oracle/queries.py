"""Generate SQL from the columns and values of the reference.

Constants are values that rows have, most often the lowest or highest one of a device, because that is where skipping by
bounds goes wrong. The SQL is plain text without parameters, so that any client can send it."""

import random
from collections.abc import Iterator
from typing import Any, NamedTuple

import pyarrow as pa

from .answers import to_answer
from .reference import Reference, quote

TABLES = ("readings", "plant", "readings_1m", "wide", "readings_text", "devices", "latest")
_OPERATORS = ("=", "=", "<>", "<", "<=", ">", ">=")
_ROUNDED = ("mean", "m2")
"""Rounding makes these columns differ in their last digits, so they are not compared, grouped or sorted by."""
_CONSTANT = ("function", "function_version", "trace")


class Query(NamedTuple):
    sql: str
    is_ordered: bool = False


class Comparison(NamedTuple):
    """A condition on one column. `value` is None for IS NULL and IS NOT NULL, and otherwise as in an `Answer`."""

    column: str
    type: pa.DataType
    operator: str
    value: Any

    @property
    def sql(self) -> str:
        constant = "" if self.value is None else f" {_to_literal(self.value, self.type)}"
        return f'"{self.column}" {self.operator}{constant}'


class QueryGenerator:
    """Generates queries for the rows that the reference has now."""

    def __init__(self, reference: Reference, rng: random.Random) -> None:
        self._rng = rng
        self._tables = {table: reference.query_arrow(f"FROM {table} ORDER BY ALL") for table in TABLES}

    def columns(self, table: str) -> list[str]:
        """Return the columns of `table` that are worth comparing with a constant."""
        return [name for name in self._tables[table].column_names if name not in (*_ROUNDED, *_CONSTANT)]

    def queries(self, table: str, count: int) -> Iterator[Query]:
        """Yield the queries that every table gets, and `count` random ones."""
        yield Query(f"SELECT * FROM {table}")
        if floats := self._columns_of_kind(table, "float"):
            # DuckDB answers from statistics only if it can do so for every aggregate of the query.
            ends = ", ".join(f'min("{name}"), max("{name}")' for name in floats)
            yield Query(f"SELECT count(*), {ends} FROM {table}")
            # Only NaN and infinity are this high, and Parquet's bounds leave NaN out.
            yield Query(f'SELECT count(*) FROM {table} WHERE "{self._rng.choice(floats)}" > 1e9')
        for _ in range(count):
            yield self._rng.choice((self._aggregate, self._aggregate, self._group, self._top, self._filter))(table)

    def first_rows_of_wide(self) -> Query:
        """Return a query for which `wide` is read only in part. Ties in time are ordered by device."""
        rng = self._rng
        selected = rng.choice(("*", "*", f'ts, device, "{rng.choice(self.columns("wide"))}" IS NULL AS missing'))
        conditions = [self.comparison("wide", column).sql for column in ("device", "ts", None) if rng.random() < 0.4]
        where = f" WHERE {rng.choice((' AND ', ' AND ', ' OR ')).join(conditions)}" if conditions else ""
        order = f"ts {rng.choice(('ASC', 'DESC'))} {rng.choice(('', '', 'NULLS FIRST'))}, device"
        limit = f"LIMIT {rng.choice((1, 2, 5, 20))} OFFSET {rng.choice((0, 0, 3))}"
        return Query(f"SELECT {selected} FROM wide{where} ORDER BY {order} {limit}", True)

    def comparison(self, table: str, column: str | None = None) -> Comparison:
        rng = self._rng
        column = column or rng.choice(self.columns(table))
        kind, value = self._tables[table][column].type, self.value(table, column)
        if value is None or rng.random() < 0.1:
            return Comparison(column, kind, rng.choice(("IS NULL", "IS NOT NULL")), None)
        return Comparison(column, kind, rng.choice(_OPERATORS), value)

    def value(self, table: str, column: str) -> Any:
        """Return a value of the column, or None if there is none."""
        rows = to_answer(self._tables[table].select(["device", column])).rows
        if not rows:
            return None
        device, value = self._rng.choice(rows)
        values = [other for other_device, other in rows if other_device == device and other is not None]
        return self._rng.choice((value, min(values, default=None), max(values, default=None)))

    def condition(self, table: str) -> str:
        first, second = self.comparison(table), self.comparison(table)
        forms = [first.sql, first.sql, f"NOT ({first.sql})", f"{first.sql} AND {second.sql}"]
        forms.append(f"{first.sql} OR {second.sql}")
        name, other = f'"{first.column}"', self.value(table, first.column)
        if first.value is not None and other is not None:
            low, high = (_to_literal(value, first.type) for value in sorted((first.value, other)))
            forms += [f"{name} BETWEEN {low} AND {high}", f"{name} IN ({low}, {high})"]
        if pa.types.is_floating(first.type):
            forms += [f"isnan({name})", f"isfinite({name})", f"{name} > 1000"]
        forms.append(f"{name} = (SELECT {self._rng.choice(('min', 'max'))}({name}) FROM {table})")
        return self._rng.choice(forms)

    def _columns_of_kind(self, table: str, kind: str) -> list[str]:
        is_kind = {"float": pa.types.is_floating, "integer": pa.types.is_integer}[kind]
        return [name for name in self.columns(table) if is_kind(self._tables[table][name].type)]

    def _where(self, table: str) -> str:
        return f" WHERE {self.condition(table)}" if self._rng.random() < 0.6 else ""

    def _aggregates(self, table: str) -> str:
        rng = self._rng
        numbers = self._columns_of_kind(table, "float") + self._columns_of_kind(table, "integer")
        selected = []
        for _ in range(rng.randint(1, 3)):
            column = rng.choice(numbers if numbers and rng.random() < 0.5 else self.columns(table))
            forms = ["min({})", "max({})", "max({})", "count({})", "count(DISTINCT {})", "count(*)"]
            forms += ["sum({})::DOUBLE", "avg({})"] if column in numbers else []
            selected.append(rng.choice(forms).format(f'"{column}"'))
        return ", ".join(f"{aggregate} AS a{index}" for index, aggregate in enumerate(selected))

    def _aggregate(self, table: str) -> Query:
        return Query(f"SELECT {self._aggregates(table)} FROM {table}{self._where(table)}")

    def _group(self, table: str) -> Query:
        keys = ", ".join(f'"{name}"' for name in self._rng.sample(self.columns(table), self._rng.randint(1, 2)))
        return Query(f"SELECT {keys}, {self._aggregates(table)} FROM {table}{self._where(table)} GROUP BY {keys}")

    def _top(self, table: str) -> Query:
        """Only the sort keys are selected, so ties cannot change the answer."""
        rng = self._rng
        keys = [f'"{name}"' for name in rng.sample(self.columns(table), rng.randint(1, 2))]
        order = ", ".join(f"{key} {rng.choice(('ASC', 'DESC'))} NULLS {rng.choice(('FIRST', 'LAST'))}" for key in keys)
        limit = f"LIMIT {rng.choice((1, 1, 3, 20))} OFFSET {rng.choice((0, 0, 2, 17))}"
        return Query(f"SELECT {', '.join(keys)} FROM {table}{self._where(table)} ORDER BY {order} {limit}", True)

    def _filter(self, table: str) -> Query:
        return Query(f"SELECT * FROM {table} WHERE {self.condition(table)}")


def _to_literal(value: Any, kind: pa.DataType) -> str:
    if pa.types.is_timestamp(kind):
        return f"make_timestamptz({value}::BIGINT)"
    if pa.types.is_date(kind):
        return f"(DATE '1970-01-01' + {value})"
    if pa.types.is_floating(kind):
        return f"'{value}'::DOUBLE" if value - value else repr(value)  # NaN and infinity have no plain literal
    if pa.types.is_binary(kind):
        return f"from_hex('{value.hex()}')"
    return quote(value) if isinstance(value, str) else str(value)
