"""Compare the port in PostgreSQL's dialect with a real PostgreSQL that has the same rows."""

import asyncio
import random
import re
from collections.abc import Iterator
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import asyncpg
import duckdb
import psycopg
import pyarrow as pa
import pytest

import lake
from stream_jobs.engine.registration import register_job
from tests.support.data.lake_rows import readings, receive_on_time
from tests.support.data.registered_jobs import build_job
from tests.support.oracle.postgres_pair import PostgresPair, open_pair
from tests.support.oracle.postgres_queries import ZONES, generate_query, generate_rows
from tests.support.required import requires
from tests.support.services.postgres_port import serve_postgres

ROWS = generate_rows(random.Random(0))
TIME = datetime(2026, 3, 29, 1, tzinfo=UTC)
# These describe the server itself, or only wait.
NOT_COMPARABLE = {"current_database", "current_user", "session_user", "version", "pg_sleep"}
PARAMETERIZED = {
    "SELECT substring(device FROM $1), width_bucket(value, $2, $3, $4) FROM meters ORDER BY id": ["p(.)", 0.5, 9.5, 3],
    "SELECT count(*) FROM meters WHERE ts < $1 AND $2 < value AND device <> $3": [TIME, 0.4, "boiler"],
    "SELECT count(*) FROM meters WHERE due BETWEEN $1 AND $2 AND running = $3": [date(2026, 1, 1), TIME.date(), True],
    "SELECT id FROM meters WHERE seq / $1 IN ($2, 1) ORDER BY id LIMIT $3": [4, 2, 5],
    "SELECT count(*) FROM meters m WHERE m.line = ANY($1) OR ts = ANY($2)": [[1, 2], [TIME]],
    "SELECT date_bin($1, ts, $2), ts + $1 FROM meters ORDER BY id": [timedelta(minutes=15), TIME],
    "SELECT device FROM meters GROUP BY 1 HAVING count(*) > $1 AND avg(seq) > $2 ORDER BY 1": [2, Decimal("7.25")],
    "SELECT coalesce(value, $1), CASE WHEN $2 THEN line ELSE $3 END / 2 FROM meters ORDER BY id": [0.5, False, 7],
    "SELECT count(*) FROM (SELECT max(ts) AS t FROM meters) s WHERE t > to_timestamp($1)": [1.5e9],
    "SELECT to_char(ts, $1), date_trunc($2, ts, $3) FROM meters ORDER BY id": ["YYYY 'Q", "day", "Asia/Tokyo"],
    "SELECT count(*) FROM meters WHERE lower(device) LIKE $1 OR device SIMILAR TO $2": [r"%pump\_1%", "b%"],
    "SELECT round(value::numeric, $1)::float8, $2::int / 2 FROM meters ORDER BY id": [2, 7],
    "SELECT extract(hour FROM ts) * $1 FROM meters WHERE ts::timestamp > $2 ORDER BY id": [
        Decimal("1.25"),
        TIME.replace(tzinfo=None),
    ],
}


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PostgresPair]:
    requires("postgresql")
    with open_pair(tmp_path_factory.mktemp("stack"), ROWS) as opened:
        yield opened


def read_statements(name: str) -> list[str]:
    return [part.strip() for part in (Path(__file__).parent / name).read_text("utf-8").split(";\n") if part.strip()]


def compare_generated(pair: PostgresPair, rng: random.Random, count: int) -> list[str]:
    differences = []
    for _ in range(count):
        zone = rng.choice(ZONES)
        pair.set_timezone(zone)
        if difference := pair.find_difference(generate_query(rng)):
            differences.append(f"in {zone}: {difference}")
    return differences


def test_generated_queries_give_postgresqls_answers(pair: PostgresPair, seed: int) -> None:
    assert compare_generated(pair, random.Random(seed), 150) == []


@pytest.mark.extended
@pytest.mark.timeout(900)
@pytest.mark.parametrize("part", range(2))
def test_many_generated_queries_on_other_rows_give_postgresqls_answers(tmp_path: Path, seed: int, part: int) -> None:
    requires("postgresql")
    rng = random.Random(f"{seed} {part}")
    with open_pair(tmp_path, generate_rows(rng)) as other_pair:
        assert compare_generated(other_pair, rng, 1000) == []


def test_corner_cases_give_postgresqls_answers(pair: PostgresPair) -> None:
    pair.set_timezone("Europe/Berlin")
    assert list(filter(None, map(pair.find_difference, read_statements("corner_cases.sql")))) == []


def test_functions_of_both_databases_give_postgresqls_answers(pair: PostgresPair) -> None:
    pair.set_timezone("Europe/Berlin")
    assert list(filter(None, map(pair.find_difference, read_statements("shared_functions.sql")))) == []


def test_each_function_of_both_databases_is_compared_or_refused(pair: PostgresPair) -> None:
    postgresql_names = {name for (name,) in pair.reference_connection.execute("SELECT proname FROM pg_proc")}
    with duckdb.connect() as connection:
        duckdb_names = {name for (name,) in connection.sql("SELECT function_name FROM duckdb_functions()").fetchall()}
    compared = set(re.findall(r"(\w+)\(", " ".join(read_statements("shared_functions.sql"))))

    answered = []
    for name in sorted((postgresql_names & duckdb_names) - compared - NOT_COMPARABLE):
        try:
            pair.lake_connection.execute(f"SELECT {name}(device, device) FROM meters")
        except psycopg.Error as error:
            if re.match(rf"{name}\(\) is not supported.*; .*use ", str(error)):
                continue
        answered.append(name)
    assert answered == []


def test_supersets_statements_find_the_table_and_give_postgresqls_answers(tmp_path: Path) -> None:
    """Superset 6.1.0 sent these while it added the database and the dataset, and drew charts with time ranges."""
    requires("postgresql")
    first_us = int(datetime(2026, 12, 20, tzinfo=UTC).timestamp()) * 1_000_000
    parts = [readings(300, device=name, step_us=2_711_250_000) for name in ("pump_1", "pumpx1", "boiler")]
    rows = pa.concat_tables(parts)
    times = pa.array([first_us + index % 300 * 2_711_250_000 for index in range(len(rows))], rows["ts"].type)
    rows = receive_on_time(rows.set_column(rows.column_names.index("ts"), "ts", times))
    catalog_values = set()
    with open_pair(tmp_path, rows, "readings") as superset:
        for sql in read_statements("superset_statements.sql"):
            if re.search(r"FROM (public\.)?readings", sql):
                assert superset.find_difference(sql, is_ordered=False) == ""
                # Superset doubles the backslash of the filter `pump\_1`, which then matches nothing in either server.
                assert bool(superset.lake_connection.execute(sql).fetchall()) == ("LIKE" not in sql)
            elif (cursor := superset.lake_connection.execute(sql)).description:
                catalog_values |= {row[:2] for row in cursor}
    assert {("public",), ("readings",), ("latest",), ("ts", "timestamp with time zone")} <= catalog_values


def test_npgsqls_settings_and_schema_queries_work(pair: PostgresPair) -> None:
    columns = """SELECT column_name, udt_name AS data_type, character_set_catalog, character_set_schema,
        character_set_name, collation_catalog FROM information_schema.columns WHERE table_name = 'meters'
        AND table_schema = 'public' ORDER BY ordinal_position"""
    with psycopg.connect(pair.port.uri, options="-c ssl_renegotiation_limit=0") as connection:
        assert connection.execute(columns).fetchone() == ("id", "int8", None, None, None, None)
        assert connection.execute("SELECT DISTINCT check_option FROM information_schema.views").fetchall() == [
            ("NONE",)
        ]


def test_parameters_give_postgresqls_answers_with_types_as_text_and_as_null(pair: PostgresPair) -> None:
    pair.set_timezone("Europe/Berlin")
    differences = []
    for sql, values in PARAMETERIZED.items():
        texts = [value if isinstance(value, list) else str(value) for value in values]
        differences += [pair.find_difference(sql, given) for given in (values, texts, [None] * len(values))]
    assert list(filter(None, differences)) == []


def test_asyncpg_is_told_postgresqls_types_for_parameters_without_casts(pair: PostgresPair) -> None:
    async def ask(uri: str) -> dict[str, tuple[list[str], list[tuple]]]:
        answers = {}
        connection = await asyncpg.connect(uri, server_settings={"TimeZone": "UTC"})
        try:
            for sql, values in PARAMETERIZED.items():
                statement = await connection.prepare(sql)
                rows = await statement.fetch(*values)
                answers[sql] = ([kind.name for kind in statement.get_parameters()], list(map(tuple, rows)))
        finally:
            await connection.close()
        return answers

    theirs = f"postgresql://postgres@/postgres?host={pair.reference_connection.info.host}"
    assert asyncio.run(ask(pair.port.uri)) == asyncio.run(ask(theirs))


@pytest.mark.parametrize(
    ("expression", "message"),
    [
        ("'a'::char(3)", "use varchar"),
        ("(seq / 3.0)::text", "give it a scale"),
        ("coalesce(seq, 0.5)::text", "give it a scale"),
        ("round(1e25::float8::numeric)", "1e.25"),
        ("ratio::text", "give it a scale"),
        ("ARRAY[1]::text", "array_to_string"),
        ("ts::timestamp(2)", "0, 3 or 6"),
        ("'a' SIMILAR TO device", "quoted constant or a parameter"),
        ("ts AT TIME ZONE 'CET'", "Europe/Berlin"),
        ("date_trunc('century', ts)", "does not support the unit"),
        ("date_bin('1 month', ts, '2001-01-01')", "no months or years"),
        ("to_char(ts, 'DDth')", "th is not supported"),
        ("to_char(1234, '99')", "does not fit"),
        ("to_char(ts, device)", "quoted constant or a parameter"),
        ("to_timestamp('10:00', 'HH24:MI')", "no year"),
        ("to_date('26-03-02 10', 'YYYY-MM-DD')", "26-03-02 10"),
        ("format('{}', device)", "use printf"),
        ("format('%5s', device)", "use printf"),
        ("(SELECT count(b) FROM meters a LEFT JOIN meters b ON false)", "count a column"),
        ("(SELECT count(b.*) FROM meters b RIGHT JOIN meters a ON false)", "count a column"),
        ("(SELECT count(a) FROM meters a FULL JOIN meters b ON a.id = -b.id)", "count a column"),
        ("meters IS NULL", "test a column"),
        ("substring(device FROM 'p|pu')", "one call for each alternative"),
        ("substring(device FROM 'p.*?m.*')", "use one kind"),
        ("substring(device FROM '%' FOR '#')", "does not support an escape"),
        (r"device ~ '\bp'", "edge of a word"),
        ("regexp_replace(device, 'p*', '-', 'g')", "matches an empty text"),
        ("regexp_replace(device, 'p', '-', 'n')", "flags g and i"),
        ("regexp_split_to_array(device, 'p*')", "matches an empty text"),
        ("sum(DISTINCT ts - ts)", "in a subquery"),
        ("unnest(ARRAY[[1], [2]])", "use flatten"),
        ("concat(ARRAY[1])", "array_to_string"),
        ("current_setting('search_path')", "use SHOW"),
        ("make_date(-1, 1, 1)", "year before 1"),
        ("make_timestamptz(2026, 7, 1, 0, 0, 0, 'CET')", "Europe/Berlin"),
        ("chr(0)", "null character"),
        ("to_hex(-1)", "use hex"),
        ("vaule", "there is no column.*value"),
        ("vaule / 2", "there is no column.*value"),
        ("date_bin('1 day', " * 30 + "ts" + ", '2001-01-01')" * 30, "nested too deeply"),
        ("7 / 2" + " + 1" * 900, "nested too deeply"),
    ],
    ids=lambda text: text[:30],
)
def test_what_cannot_have_postgresqls_result_is_an_error(pair: PostgresPair, expression: str, message: str) -> None:
    with pytest.raises(psycopg.Error, match=message):
        pair.lake_connection.execute(f"SELECT {expression} FROM meters")


def test_rewritten_queries_pass_the_guard_and_text_stays_text(pair: PostgresPair, tmp_path: Path) -> None:
    file = tmp_path / "other.csv"
    file.write_text("n\n7\n")
    for sql in (f"SELECT n / 2 FROM read_csv('{file}')", f"SELECT n FROM '{file}' ORDER BY n DESC"):
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            pair.lake_connection.execute(sql)
    assert pair.find_difference("SELECT to_char(ts, $1) FROM meters ORDER BY id", ["\"') || t || ('%d\" YYYY"]) == ""


def test_duckdbs_syntax_and_the_catalog_work_in_postgresqls_dialect(pair: PostgresPair) -> None:
    def ask(sql: str) -> list[tuple]:
        return pair.lake_connection.execute(sql).fetchall()

    assert ask("SELECT sum(COLUMNS('^id$') + 1) FROM meters WHERE id = 7") == [(8,)]
    assert (
        ask("SELECT list_transform([7], lambda x: x + 1)[1] / 3, id AS n FROM meters WHERE n / 2 = 0 LIMIT 1")[0][0]
        == 2
    )
    assert ask("DESCRIBE public.meters")[0][:2] == ("id", "BIGINT")
    assert ("meters",) in ask("SHOW TABLES")
    assert ask("SELECT current_schema(), current_schema") == [("public", "public")]
    assert (
        ask("SHOW search_path") == ask("SELECT schemaname FROM pg_tables WHERE tablename = 'meters'") == [("public",)]
    )
    assert len(ask("SELECT current_date::text, localtimestamp::date")) == 1
    # The JDBC driver passes the schemas to a table function, which takes no subquery.
    path = "SELECT (current_schemas(false))[n] FROM generate_series(1, array_upper(current_schemas(false), 1)) AS s(n)"
    assert ask(path) == [("public",)]
    assert ask("SELECT count(*) FROM main.meters") == [(len(ROWS),)]


def test_views_of_jobs_keep_duckdbs_meaning(tmp_path: Path) -> None:
    with lake.open(tmp_path, create=True) as here:
        here.commit({"meters": ROWS})
        register_job(here._commits, build_job(kind="view", halves="SELECT id, id / 2 AS half FROM meters"))
    with serve_postgres(tmp_path, "postgresql") as port, psycopg.connect(port.uri) as connection:
        assert connection.execute("SELECT half, id / 2 FROM halves WHERE id = 7").fetchall() == [(3.5, 3)]


def test_duckdbs_dialect_gains_the_missing_functions_and_keeps_its_answers(tmp_path: Path) -> None:
    with lake.open(tmp_path, create=True) as here:
        here.commit({"meters": ROWS})
    sql = """SELECT to_char(date_bin('1 hour', t, '2001-01-01'), 'DD.MM. HH24:MI'), date_trunc('day', t, 'Asia/Tokyo'),
            public.meters.id / 2, to_date(%s, 'YYYYMMDD')
        FROM public.meters, (SELECT to_timestamp('2026-03-29 01:07', 'YYYY-MM-DD HH24:MI') AS t) WHERE id = %s"""
    with serve_postgres(tmp_path, "duckdb") as port, psycopg.connect(port.uri) as connection:
        cursor = connection.execute(sql, ["20260329", 7])
        assert cursor.fetchall() == [("29.03. 01:00", TIME - timedelta(hours=10), 3.5, TIME.date())]
        assert [cursor.description[index].name for index in (0, 1, 3)] == ["to_char", "date_trunc", "to_date"]
        assert connection.execute("SELECT current_schema()").fetchall() == [("main",)]
