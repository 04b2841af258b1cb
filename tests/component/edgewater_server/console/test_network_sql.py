"""Every interface that accepts SQL runs it in a query process, and refuses what would take the console's memory."""

from collections.abc import Callable, Iterator
from unittest.mock import Mock

import psycopg
import pytest
import requests

import lake
from edgewater.errors import RejectError
from edgewater_server.console.dashboards import pacing
from edgewater_server.console.monitoring import grafana
from edgewater_server.console.sql import excel_download, query_api
from lake.output import output_formats
from lake.query.statement import Statement
from lake.query.syntax import sql_parser
from lake.views import wide_range
from tests.support.data.lake_rows import readings
from tests.support.services.postgres_port import serve_postgres
from tests.support.services.query_processes import altered_processes
from tests.support.services.served_console import serve_console

TEXT_INTERFACES = ["page", "csv", "excel", "grafana", "dashboard", "postgres", "postgres copy"]
INTERFACES = [*TEXT_INTERFACES, "remote", "remote describe", "postgres parameter", "postgres catalog"]
REFUSALS = (RejectError, psycopg.Error)
MARK = "987654321"

Clients = dict[str, Callable[[str], object]]


def check_response(response: requests.Response) -> requests.Response:
    if not response.ok:
        raise RejectError(response.text)
    return response


def build_http_clients(session: requests.Session, url: str) -> Clients:
    def post(path: str, **body: object) -> requests.Response:
        return check_response(session.post(f"{url}/api/{path}", json=body))

    def preview_panel(sql: str) -> None:
        dashboard = {"version": 1, "name": "Test", "panels": [{"kind": "sql", "sql": sql}]}
        (panel,) = post("dashboard-preview?from=0&to=3600", dashboard=dashboard).json()["panels"]
        if "error" in panel:
            raise RejectError(panel["error"])

    return {
        "page": lambda sql: post("ask", sql=sql).json(),
        "csv": lambda sql: post("csv", sql=sql),
        "excel": lambda sql: post("xlsx", sql=sql),
        "grafana": lambda sql: check_response(session.get(f"{url}/grafana/query", params={"sql": sql})),
        "dashboard": preview_panel,
    }


def build_postgres_clients(connection: psycopg.Connection) -> Clients:
    def copy_out(sql: str) -> object:
        with connection.cursor().copy(f"COPY ({sql}) TO STDOUT (FORMAT binary)") as copy:
            return list(copy)

    return {
        "postgres": lambda sql: connection.execute(sql).fetchall(),
        "postgres copy": copy_out,
        "postgres parameter": lambda sql: connection.execute(f"SELECT %s + 1 FROM ({sql}) AS q", ["1"]).fetchall(),
        "postgres catalog": lambda sql: connection.execute(sql.partition(" FROM ")[0] + " FROM pg_type").fetchall(),
    }


@pytest.fixture(scope="module")
def clients(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Clients]:
    directory = tmp_path_factory.mktemp("stack")
    with lake.open(directory / "lake", create=True) as opened:
        opened.commit({"readings": readings(10)})

    with (
        pytest.MonkeyPatch.context() as monkeypatch,
        serve_console(directory, secured=False) as console,
        lake.open(console.url) as remote,
        requests.Session() as session,
        serve_postgres(directory / "lake", "postgresql") as port,
        psycopg.connect(port.uri, autocommit=True) as connection,
    ):
        monkeypatch.setattr(pacing, "PAUSE_MAX_S", 0.0)
        session.trust_env = False
        yield {
            **build_http_clients(session, console.url),
            **build_postgres_clients(connection),
            "remote": remote.query,
            "remote describe": lambda sql: remote.snapshot().describe(sql),
        }


@pytest.mark.parametrize("interface", INTERFACES)
def test_console_itself_runs_no_part_of_the_sql(clients: Clients, interface: str, monkeypatch) -> None:
    """The LIMIT on `wide` and the division both cause further queries with parts of this one."""
    monkeypatch.setattr(wide_range, "LAKE_ROWS_MIN", 0)
    local_queries = []
    initialize = Statement.__init__

    def record(self, connection, relations, sql, *arguments) -> None:
        local_queries.append(sql)
        initialize(self, connection, relations, sql, *arguments)

    monkeypatch.setattr(Statement, "__init__", record)

    clients[interface](f"SELECT abs({MARK}) / 2 AS n FROM wide WHERE device <> '{MARK}' ORDER BY ts LIMIT 1")

    assert [sql for sql in local_queries if MARK in sql] == []


def test_console_itself_does_not_parse_sql_whose_tree_is_too_large(clients: Clients, monkeypatch) -> None:
    expression = MARK
    for _ in range(6):
        expression = f"CASE {expression} WHEN 1 THEN 1 WHEN 2 THEN 2 END"
    parsed = []
    ask_parser = sql_parser._ask_parser

    def record(sql, parameters):
        parsed.extend(parameters)
        return ask_parser(sql, parameters)

    monkeypatch.setattr(sql_parser, "_ask_parser", record)

    with altered_processes("from lake.query.confined import server; server.TREE_CHARACTERS_MAX = 50_000"):
        for interface in INTERFACES:
            with pytest.raises(REFUSALS, match="simplify its nested expressions"):
                clients[interface](f"SELECT {expression} FROM wide LIMIT 1")

    assert [sql for sql in parsed if MARK in sql] == []


@pytest.mark.parametrize("interface", TEXT_INTERFACES)
def test_row_that_is_too_large_as_text_is_refused(clients: Clients, interface: str) -> None:
    with pytest.raises(REFUSALS, match="one row of the result needs"):
        clients[interface]("SELECT repeat('x', 21000000) AS note")


def test_remote_lake_gets_larger_rows_up_to_its_own_limit(clients: Clients) -> None:
    assert len(clients["remote"]("SELECT repeat('x', 21000000)")) == 1

    with pytest.raises(RejectError, match="one row of the result needs 101 MB"):
        clients["remote"]("SELECT repeat('x', 101000000)")


@pytest.mark.parametrize(
    ("interface", "module", "limit", "message"),
    [
        ("csv", query_api, "CSV_BYTES_MAX", "the download's size"),
        ("excel", excel_download, "TEXT_BYTES_MAX", "too much text"),
        ("grafana", grafana, "JSON_CHARACTERS_MAX", "size as JSON"),
    ],
)
def test_few_rows_with_too_much_text_are_refused(clients, interface, module, limit, message, monkeypatch) -> None:
    monkeypatch.setattr(module, limit, 5000)

    with pytest.raises(RejectError, match=message):
        clients[interface]("SELECT repeat('x', 1000) FROM range(10)")


def test_page_cuts_a_long_text_before_escaping_it(clients: Clients, monkeypatch) -> None:
    escape = Mock(wraps=output_formats.escape_text)
    monkeypatch.setattr(output_formats, "escape_text", escape)

    assert clients["page"]("SELECT repeat('x', 5000)")["rows"] == [["x" * 1000 + "…"]]
    escape.assert_called_once_with("x" * 1001)


def test_page_numbers_rows_and_values_across_batches(clients: Clients, monkeypatch) -> None:
    monkeypatch.setattr("lake.query.batch_sizes.TEXT_BYTES_MAX", 1)
    monkeypatch.setattr(query_api, "SHOWN_CHARACTERS_MAX", 6)

    preview = clients["page"]("SELECT encode(range::TEXT) FROM range(5)")

    assert preview["rows"] == [["30"], ["31"], ["32"]]
    assert list(preview["large_values"]) == ["0:0", "1:0", "2:0"]
    assert preview["count"] == 5
