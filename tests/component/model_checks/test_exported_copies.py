"""Run the stories of the export model against a file, PostgreSQL and compacted Kafka topics."""

from contextlib import closing

import pytest

from edgewater_server.alarms.receivers import row_batch
from tests.property.exports.copies import FileCopies, KafkaCopies, PostgresCopies
from tests.property.exports.story import Story, choose_tables
from tests.property.exports.tables import DAYS, RUNS, STOCK
from tests.property.exports.world import World
from tests.support.required import requires
from tests.support.services.postgres import Postgres


@pytest.fixture(autouse=True)
def _small_chunks(monkeypatch):
    """A kill can then come in the middle of a batch."""
    monkeypatch.setattr(row_batch, "_CHUNK_ROWS_MAX", 4)


@pytest.fixture(scope="module")
def postgres():
    requires("postgresql")
    with Postgres() as server:
        yield server


def run_story(number, folder, copies, tables=None, events_max=None):
    with closing(World(folder, tables or choose_tables(number), copies)) as world:
        story = Story(number, world, copies)
        try:
            story.run(events_max)
        except Exception as error:
            error.add_note(f"story {number}: {', '.join(story.events)}")
            raise


@pytest.mark.parametrize(("number", "tables"), [(0, [RUNS]), (1, [DAYS, STOCK])], ids=["sessions", "view and table"])
def test_copy_equals_its_table_after_a_short_story(seed, number, tables, tmp_path):
    run_story(seed + number, tmp_path, FileCopies(tmp_path), tables, events_max=5)


@pytest.mark.extended
@pytest.mark.timeout(900)
@pytest.mark.parametrize("number", range(2, 4))
def test_copy_from_the_messages_equals_its_table(seed, number, tmp_path):
    run_story(seed + number, tmp_path, FileCopies(tmp_path))


@pytest.mark.extended
@pytest.mark.timeout(900)
@pytest.mark.parametrize("number", range(2))
def test_table_in_postgres_equals_its_table(seed, number, tmp_path, postgres, monkeypatch):
    monkeypatch.setenv("COPY_URL", postgres.url)
    run_story(seed + number, tmp_path, PostgresCopies(postgres.url, "COPY_URL", f"story{number}_"))


@pytest.mark.extended
@pytest.mark.timeout(900)
@pytest.mark.parametrize("number", range(2))
def test_compacted_topic_equals_its_table(seed, number, tmp_path, kafka_session):
    tables = choose_tables(seed + number)
    with closing(KafkaCopies(kafka_session.bootstrap_servers, f"export-story{number}.")) as copies:
        run_story(seed + number, tmp_path, copies)
        before = [copies.read(table) for table in tables]
        copies.wait_for_compaction(tables)
        assert [copies.read(table) for table in tables] == before
