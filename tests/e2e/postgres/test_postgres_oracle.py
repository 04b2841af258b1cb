"""Run the query oracle through the PostgreSQL port: as text with psycopg, and as binary COPY with ADBC."""

import random
import re
from decimal import Decimal
from functools import partial
from pathlib import Path

import numpy as np
import psycopg
import pyarrow as pa
import pytest
from psycopg.adapt import Loader

from tests.support.oracle import checks
from tests.support.oracle.answers import Answer, to_answer
from tests.support.oracle.mirrored_lake import MirroredLake
from tests.support.oracle.queries import TABLES, QueryGenerator
from tests.support.oracle.rows import RowGenerator
from tests.support.oracle.states import STATES
from tests.support.services.postgres_port import serve_postgres

_TIME = re.compile(r"(\d+)(-\d\d-\d\d)(?: ([\d:.]+)(?:([+-])([\d:]+))?)?( BC)?")


class TimeLoader(Loader):
    """Reads dates as days and timestamps as microseconds, because Python's types end with the years 1 and 9999."""

    def load(self, data) -> int:
        year, day, time, sign, offset, is_bc = _TIME.fullmatch(bytes(data).decode()).groups()
        text = f"{1 - int(year) if is_bc else int(year):05}{day}"
        if time is None:
            return int(np.datetime64(text, "D").astype(int))
        offset_s = sum(int(part) * 60 ** (2 - index) for index, part in enumerate((offset or "0").split(":")))
        return int(np.datetime64(f"{text}T{time}", "us").astype(int)) - int(f"{sign or ''}{offset_s}") * 1_000_000


def query_text(connection: psycopg.Connection, sql: str) -> Answer:
    cursor = connection.execute(sql)
    return Answer([column.name for column in cursor.description], cursor.fetchall())


def query_copy(connection, sql: str) -> Answer:
    with connection.cursor() as cursor:
        cursor.execute(sql)
        table = cursor.fetch_arrow_table()
    for index, field in enumerate(table.schema):
        # ADBC delivers a numeric as a string.
        if (field.metadata or {}).get(b"ADBC:postgresql:typname") == b"numeric":
            numbers = [text and Decimal(text) for text in table[index].to_pylist()]
            table = table.set_column(index, field.name, pa.array(numbers))
    return to_answer(table)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("state", "timezone"),
    [("nan_and_infinity", "UTC"), ("nulls_and_extreme_values", "Asia/Kolkata"), ("held_rows", "Asia/Kolkata")],
)
def test_random_queries_through_the_port_match_plain_duckdb(
    tmp_path: Path, seed: int, state: str, timezone: str
) -> None:
    from adbc_driver_postgresql import dbapi

    rng = random.Random(f"{state} {seed}")
    wrong = []
    with (
        MirroredLake(str(tmp_path / "lake")) as mirror,
        serve_postgres(tmp_path, "duckdb") as port,
        psycopg.connect(port.uri, autocommit=True) as text,
        dbapi.connect(port.uri, autocommit=True) as binary,
    ):
        for name in ("date", "timestamp", "timestamptz"):
            text.adapters.register_loader(name, TimeLoader)
        text.execute(f"SET TIME ZONE '{timezone}'")
        with binary.cursor() as cursor:
            cursor.executescript(f"SET TIME ZONE '{timezone}'")
        for stage in STATES[state](mirror, RowGenerator(rng), rng):
            mirror.reference.refresh_views()
            queries = QueryGenerator(mirror.reference, rng)
            for client, run_sql in (("psycopg", partial(query_text, text)), ("ADBC", partial(query_copy, binary))):
                prepared = [checks.check_sql(run_sql, mirror.reference, queries, table, 4) for table in TABLES]
                if timezone == "Asia/Kolkata":
                    prepared.append(checks.check_kolkata_days(run_sql, mirror.reference))
                wrong += [f"{stage.name}, {client}: {message}" for messages in prepared for message in messages]
    assert not wrong, "\n".join(wrong)
