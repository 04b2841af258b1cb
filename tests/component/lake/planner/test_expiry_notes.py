"""The note of a query that asks for a time whose rows have expired."""

from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

import lake
from edgewater import Job
from edgewater.errors import RejectError
from lake.commits import open_commits
from stream_jobs.engine.registration import register_job

NOW = datetime.now(UTC)
OLD = NOW - timedelta(days=20)
ROWS = "(FROM readings WHERE name = 'level')"


@pytest.fixture(scope="module")
def here(tmp_path_factory):
    folder = tmp_path_factory.mktemp("lake")
    times = [NOW - timedelta(days=days) for days in range(30)]
    rows = pa.table({"ts": times, "device": ["tank"] * 30, "name": ["level"] * 30, "value": [1.0] * 30})
    with lake.open(folder, create=True) as opened:
        with opened.transaction() as change:
            change.append("readings", rows)
            change.append("kept", rows)
        opened.maintain({"readings": 5 * 86_400})

    job = Job("plant")
    job.sql("days", "SELECT ts::DATE AS day, sum(value) AS total FROM readings GROUP BY ALL")
    job.sql("doubled", "SELECT day, 2 * total AS twice FROM days")
    job.sql("levels", "SELECT ts, value FROM readings WHERE name = 'level'", final="10 min")
    with open_commits(folder) as commits:
        register_job(commits, job)
    return lake.open(folder)


@pytest.mark.parametrize(
    ("sql", "has_note"),
    [
        ("FROM readings WHERE ts >= current_date - 20", True),
        ("FROM readings WHERE ts >= current_date - 2 AND value > 2020 AND device = 'tank'", False),
        (f"FROM readings WHERE ts::DATE = '{OLD.date()}'", True),
        ("FROM readings WHERE ts < now() - INTERVAL 20 DAY", True),
        ("FROM readings", False),
        ("FROM wide WHERE ts > now() - INTERVAL 20 DAY", True),
        ("FROM readings_all WHERE ts > now() - INTERVAL 20 DAY", True),
        ("FROM doubled WHERE day = current_date - 20", True),
        ("FROM doubled WHERE day = current_date - 1", False),
        ("FROM levels_late WHERE ts > current_date - 20", True),
        (f"FROM counter_increase({ROWS}, INTERVAL 1 DAY, since := current_date - 20)", True),
        (f"FROM counter_increase({ROWS}, INTERVAL 1 DAY, since := current_date - 1)", False),
        ("FROM readings_1m WHERE minute > now() - INTERVAL 20 DAY", False),
        ("SELECT ts FROM kept WHERE ts > current_date - 20 UNION SELECT ts FROM readings WHERE ts > today()", False),
    ],
)
def test_query_has_a_note_only_if_it_names_an_expired_time(here, sql, has_note):
    assert here.query(sql).note.startswith("Rows of readings before") == has_note


def test_note_has_the_time_from_which_rows_are_complete_and_names_the_minutes(here):
    result = here.query("FROM readings WHERE value > ? AND ts > ?", [0, OLD], timezone="Asia/Kolkata")
    complete_from = datetime.fromisoformat(result.note.removeprefix("Rows of readings before ")[:22])

    assert complete_from.utcoffset() == timedelta(hours=5.5)
    assert NOW - timedelta(days=5) <= complete_from < NOW - timedelta(days=4)
    assert result.note.endswith("readings_1m still covers that time.")
    assert result.note in str(result)
    assert result.note in result._repr_html_()


def test_stream_and_scan_have_the_note_of_the_query(here):
    note = here.query("FROM readings WHERE ts > ?", [OLD]).note
    with here.snapshot().stream("FROM readings WHERE ts > $first", {"first": OLD}) as batches:
        assert batches.note == note
    assert [here.table("readings").scan(start=start).note for start in (OLD, NOW, None)] == [note, "", ""]
    assert [here.table("wide").scan(start=start).note for start in (OLD, NOW)] == [note, ""]


def test_invalid_bound_gives_the_error_of_the_statement(here):
    with pytest.raises(RejectError, match="soon"):
        here.query("FROM readings WHERE ts > 'soon'::TIMESTAMP")
