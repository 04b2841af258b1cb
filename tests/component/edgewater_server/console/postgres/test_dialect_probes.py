"""Test the queries with which PostgreSQL's dialect finds the types of columns."""

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime

import pyarrow as pa
import pytest

import lake
from edgewater_server.console.postgres.dialect import Context, rewrite_query
from edgewater_server.console.postgres.dialect.context import Scope
from edgewater_server.console.postgres.session_settings import Dialect
from lake.snapshot import unwrap_snapshot
from lake.snapshots.internal_snapshot import InternalSnapshot
from tests.support.cases import as_extended

TAGS = [f"tag{number}" for number in range(5)]
HALVES = ", ".join(f"{tag} / 2 AS {tag}" for tag in TAGS)
TYPES = ["int2", "int8", "hugeint", "numeric(9, 2)", "real", "text", "json", "uuid", "date", "timestamptz", "int[]"]


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InternalSnapshot]:
    at = datetime(2026, 1, 1, tzinfo=UTC)
    with lake.open(tmp_path_factory.mktemp("lake"), create=True) as opened:
        with opened.transaction() as change:
            change.append("readings", [{"device": "plc", "ts": at, "name": tag, "value": 1} for tag in TAGS])
        yield unwrap_snapshot(opened.snapshot())


def translate(snapshot: InternalSnapshot, sql: str) -> tuple[str, dict[tuple[str, ...], str], int]:
    """Return the rewritten SQL, the types of the outermost query's columns, and the number of probes."""
    probes = []

    def describe(probe: str, parameters: Mapping[str, object]) -> pa.Schema:
        probes.append(probe)
        return snapshot.describe(probe, parameters)

    context = Context(sql, "UTC", {}, {}, describe, lambda: None)
    return rewrite_query(context, Dialect.POSTGRESQL)[0], context.scope.column_types, len(probes)


@pytest.mark.parametrize("sql", [f"SELECT {HALVES} FROM wide", f"SELECT * FROM (SELECT {HALVES} FROM wide) AS halves"])
def test_the_columns_of_one_select_need_one_probe(snapshot: InternalSnapshot, sql: str) -> None:
    assert translate(snapshot, sql)[2] == 1


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT seq / 2 AS half, half / 2, value / 2 FROM readings",
        "SELECT a.seq / 2, b.value / 2 FROM readings a JOIN readings b USING (device) WHERE a.row / 2 > b.value",
        *as_extended(
            "SELECT {} FROM (SELECT NULL AS c99, {})".format(
                ", ".join(f"coalesce(c{number}, c{number})" for number in (99, *range(len(TYPES)))),
                ", ".join(f"NULL::{name} AS c{number}" for number, name in enumerate(TYPES)),
            ),
            "SELECT (SELECT max(a.seq / 2 + tag0 / 2) FROM wide), value / 2 FROM readings a",
        ),
    ],
)
def test_columns_get_the_same_types_together_as_alone(
    snapshot: InternalSnapshot, sql: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    together = translate(snapshot, sql)
    monkeypatch.setattr(Scope, "expect_columns", lambda *_: None)
    alone = translate(snapshot, sql)

    assert together[:2] == alone[:2]
    assert len(alone[1]) >= sql.count("coalesce")
