"""`alarms try` leaves nothing in the copy of a table."""

import pytest

from edgewater.cli.main import main
from tests.component.edgewater_server.alarms.exports.test_row_batches import create_topic, read_topic
from tests.support.required import requires
from tests.support.services.log_thread import log_thread
from tests.support.services.postgres import Postgres


def try_copy(folder, settings):
    file = folder / "edgewater.toml"
    file.write_text(f'[[results]]\ntable = "orders"\nto = "copy"\n[to.copy]\n{settings}\n')
    return main(["alarms", "try", "copy", "--config", str(file)])


def test_topic_with_a_format_gets_no_test_message(tmp_path, capsys):
    with log_thread(tmp_path / "log") as log:
        create_topic(log.bootstrap_servers, "orders")
        assert try_copy(tmp_path, f'kafka = "orders"\nserver = "{log.bootstrap_servers}"\nformat = "flat"') == 0
        assert read_topic(log.bootstrap_servers, "orders") == []
    assert "connected to copy\nnothing was sent" in capsys.readouterr().out


@pytest.mark.extended
def test_postgres_is_only_logged_in_to(tmp_path, monkeypatch, capsys):
    requires("postgresql")
    import psycopg

    settings = 'postgres = "env:COPY_URL"\ntable = "orders"'
    with Postgres() as server:
        monkeypatch.setenv("COPY_URL", server.url)
        assert try_copy(tmp_path, settings) == 0
        with psycopg.connect(server.url) as connection:
            assert connection.execute("SELECT to_regclass('orders')").fetchone() == (None,)

        monkeypatch.setenv("COPY_URL", server.url.replace("postgres@", "nobody@"))
        assert try_copy(tmp_path, settings) == 1
    assert "does not exist" in capsys.readouterr().err
