"""A setting that cannot change a result is accepted, and any other is honored or refused."""

import pytest

from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.session_settings import SessionSettings


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("work_mem", "64MB"),
        ("tcp_keepalives_idle", "60"),
        ("idle_session_timeout", "0"),
        ("enable_seqscan", "off"),
        ("random_page_cost", "1.1"),
        ("max_parallel_workers_per_gather", "0"),
        ("synchronous_commit", "off"),
        ("log_min_duration_statement", "-1"),
        ("lc_messages", "en_US.UTF-8"),
        ("row_security", "off"),
    ],
)
def test_harmless_setting_is_accepted_at_the_start_and_by_set(name, value):
    assert SessionSettings("anna", {name.upper(): value}).get(name) == value

    settings = SessionSettings("anna", {})
    settings.set(name, value)
    assert settings.get(name) == value
    settings.reset_all()
    assert settings.get(name) == ""


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("transform_null_equals", "on", "only off is supported"),
        ("array_nulls", "off", "only on is supported"),
        ("lc_numeric", "de_DE", "only C is supported"),
        ("work_memory", "64MB", "unrecognized"),
        ("default_null_order", "nulls_first", "unrecognized"),
        ("log_query_path", "queries.log", "unrecognized"),
    ],
)
def test_setting_that_would_have_an_effect_or_is_unknown_is_refused(name, value, message):
    with pytest.raises(PostgresError, match=message):
        SessionSettings("anna", {name: value})
    with pytest.raises(PostgresError, match=message):
        SessionSettings("anna", {}).set(name, value)
