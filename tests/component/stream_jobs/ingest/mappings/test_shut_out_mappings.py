"""Test what a mapping service says when a real broker keeps messages from one of its mappings."""

import asyncio
import contextlib
import os
import signal
import time
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList, build_rules
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.mqtt_source import access_checks
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from tests.e2e.agent.test_mqtt_versions import passwords
from tests.support.fakes.journaling_broker import mapping, run_broker
from tests.support.fakes.mapping_service import get_mqtt_source
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.wait import until


class Reader:
    """A mapping service without a log, whose MQTT connections run while the test waits."""

    def __init__(self, url, text, **settings):
        settings = MappingSettings(mqtt=url, bootstrap_servers="127.0.0.1:1", **settings)
        self._service = MappingService(settings, parse_mappings(Path("m.toml"), text))

    def save(self, text):
        self._service._sources.set_mappings(parse_mappings(Path("m.toml"), text))

    def step(self):
        now_s = time.monotonic()
        get_mqtt_source(self._service).keep_connected(now_s, is_cut_off=False)
        self._service._serve_turns(self._service._poll_sockets(now_s))
        return self._service._sources.describe()

    def list_problems(self):
        problems = self.step().find_problems("second")
        return {problem.name: str(problem) for problem in problems if problem.cause == "shut-out"}

    def close(self):
        self._service._sources.close()
        self._service._log_writer.close()


@pytest.mark.parametrize("version", ["3.1.1", "5"])
def test_second_reader_says_why_it_is_refused_and_connects_once_it_is_renamed(tmp_path, caplog, version):
    def read(url):
        with contextlib.closing(Reader(url, mapping(), mqtt_version=version)) as reader:
            problem = until(reader.list_problems, what="the refusal")["plant"]
            assert problem.startswith("second: mapping plant is refused by the MQTT broker 127.0.0.1")
            for text in (problem, caplog.text):
                assert "if `up` runs mapping plant itself, because each message would be stored twice; stop" in text
            assert reader.step().mappings[0]["mqtt"] == "refused: Client identifier not valid"

            reader.save(mapping("copy"))
            until(lambda: reader.step().mqtt == "connected", what="the connection under the new name")
            assert reader.list_problems() == {}

    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            # With this login, no check of the access rules is connecting when the broker stops.
            await asyncio.to_thread(read, f"mqtt://reader:secret@127.0.0.1:{broker.port}")

    asyncio.run(scenario())


@contextlib.contextmanager
def run_mosquitto(folder):
    requires("mosquitto")
    file = passwords(folder, **{"service/mapping": "secret"})
    with Mosquitto(folder / "broker", password_file=file, acl_file=str(folder / "acl")) as broker:
        yield broker


@pytest.mark.parametrize("login", ["service%2Fmapping:secret@", ""], ids=["password", "local port"])
def test_mapping_outside_the_generated_rules_is_a_problem_until_mosquitto_has_new_ones(
    tmp_path, capsys, caplog, monkeypatch, login
):
    monkeypatch.setattr(access_checks, "_SHUT_OUT_INTERVAL_S", 0.1)

    def generate_rules(text):
        (tmp_path / "site.toml").write_text(text)
        grants = "service/mapping read hall/#" if login else ""
        assert main(["mqtt", "acl", "--config", str(tmp_path / "site.toml"), "--grants", grants]) == 0
        (tmp_path / "acl").write_text(capsys.readouterr().out)

    first = mapping() + mapping("wider", "oven/+")
    saved = mapping(topic="plant/+/flow") + mapping("wider", "oven/#") + mapping("plugs", "tele/+/SENSOR")
    if login:
        saved += mapping("granted", "hall/+")
    generate_rules(first)

    with (
        run_mosquitto(tmp_path) as broker,
        contextlib.closing(Reader(f"mqtt://{login}127.0.0.1:{broker.port}", first)) as reader,
    ):
        until(lambda: reader.step().mqtt == "connected", what="the subscriptions")
        reader.save(saved)
        until(lambda: len(reader.list_problems()) > 1, what="the mappings that are shut out")
        problems = reader.list_problems()
        assert problems.keys() == {"wider", "plugs"}
        for text in (problems["plugs"], caplog.text):
            assert "do not cover tele/+/SENSOR; replace its acl_file with the output of `edgewater mqtt acl`" in text

        generate_rules(saved)
        os.kill(broker.pid, signal.SIGHUP)
        until(lambda: not reader.list_problems(), what="the end of the problems")
        assert reader.step().mqtt == "connected"


def test_rules_without_markers_give_a_mapping_without_messages_only_a_note(tmp_path, monkeypatch):
    monkeypatch.setattr(access_checks, "_QUIET_S", 0.0)
    (tmp_path / "acl").write_text(AccessControlList(build_rules(mapped=["hall/#"])).render_acl_file())

    with run_mosquitto(tmp_path) as broker, contextlib.closing(Reader(broker.url, mapping())) as reader:
        (note,) = until(lambda: reader.step().notices, what="the note")
        assert (note["level"], reader.list_problems()) == ("note", {})
        assert "may not cover plant/#" in note["text"]
