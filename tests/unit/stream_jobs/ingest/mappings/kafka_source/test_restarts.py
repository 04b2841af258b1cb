"""Test that a Kafka mapping which fails is restarted alone."""

import contextlib
import threading
from collections import Counter

import pytest

from edgewater.errors import StopError
from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.kafka_source.reader import KafkaMapping
from stream_jobs.ingest.mappings.kafka_source.restarts import STABLE_S
from stream_jobs.ingest.mappings.reloader import MappingReloader
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from tests.support.wait import until


def make_table(name):
    return f'[[mappings]]\nname = "{name}"\nkafka = "{name}"\n'


class Site:
    """A service whose readers connect to nothing, and raise their mapping's entry in `errors`."""

    def __init__(self, file, errors, monkeypatch):
        self.errors = errors
        self.starts = Counter()
        self.clock = ManualClock()
        self._lock = threading.Lock()
        monkeypatch.setattr(KafkaMapping, "_consume", lambda reader, _backoff: self._consume(reader))
        monkeypatch.setattr(KafkaMapping, "_close_session", lambda _reader: None)
        self.reloader = MappingReloader(file)
        self.service = MappingService(MappingSettings(), self.reloader.mappings, self.clock, reloader=self.reloader)

    def _consume(self, reader):
        with self._lock:
            self.starts[reader.mapping.name] += 1
        if reader.mapping.name in self.errors:
            raise self.errors[reader.mapping.name]
        reader.state = "connected"
        reader._stopping.wait()

    def _has_settled(self):
        sources = self.service._sources
        sources.tick(self.clock.monotonic_s())
        return not sources.is_draining and not any(thread.is_starting for thread in sources.list_threads())

    def run(self, seconds):
        for _ in range(round(seconds * 2)):
            self.reloader.tick(self.service._sources, self.clock.monotonic_s())
            until(self._has_settled, what="the readers")
            self.clock.advance(0.5)

    def list_problems(self):
        problems = self.service._sources.describe().find_problems("mapping")
        return {problem.name: problem.text for problem in problems if problem.name}  # The others are about the log.

    def close(self):
        self.service._sources.close()
        self.service._log_writer.close()


@pytest.fixture
def file(tmp_path):
    path = tmp_path / "edgewater.toml"
    path.write_text(make_table("bad") + make_table("good"))
    return path


def test_failed_reader_restarts_alone_with_a_backoff_and_is_a_problem_until_it_works(file, monkeypatch):
    with contextlib.closing(Site(file, {"bad": RuntimeError("no record")}, monkeypatch)) as site:
        site.run(15)
        assert site.starts == {"bad": 4, "good": 1}  # The delays were 1, 2 and 4 seconds.
        assert [*site.list_problems()] == ["bad"]
        assert "RuntimeError('no record')" in site.list_problems()["bad"]

        site.errors.clear()
        site.run(5)
        assert site.starts == {"bad": 5, "good": 1}
        assert [*site.list_problems()] == ["bad"]
        site.run(STABLE_S)
        assert site.list_problems() == {}


def test_failing_mapping_does_not_reject_the_save_of_another(file, monkeypatch):
    with contextlib.closing(Site(file, {"bad": StopError("not authorized")}, monkeypatch)) as site:
        site.run(2)
        file.write_text(file.read_text() + make_table("new"))
        site.run(3)
        assert [mapping.name for mapping in site.reloader.mappings] == ["bad", "good", "new"]
        assert [*site.list_problems()] == ["bad"]


def test_service_whose_only_mapping_needs_an_operator_stops_with_that_error(file, monkeypatch):
    file.write_text(make_table("bad"))
    site = Site(file, {"bad": StopError("not authorized")}, monkeypatch)
    with contextlib.closing(site), pytest.raises(StopError, match="not authorized"):
        site.run(2)
