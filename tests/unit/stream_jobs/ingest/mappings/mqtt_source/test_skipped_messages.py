"""What the status says about messages that the mapping service acknowledges without storing them."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater_server.status.reader import observe_stack
from edgewater_server.status.report import build_status_report
from edgewater_server.status.report_types import StatusReport
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.stack_journal import JournalAccess
from stream_jobs.ingest.mqtt_client.packets import Publish
from tests.support.fakes.mapping_service import deliver, get_mqtt_source

MAPPING = '[[mappings]]\nname = "plugs"\npreset = "tasmota"\n'


class UnconnectedService:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        settings = MappingSettings(run_dir=str(folder / "run"), mqtt="mqtt://anna:secret@broker.invalid:1884")
        self.service = MappingService(settings, parse_mappings(Path("m.toml"), MAPPING))
        (self.session,) = get_mqtt_source(self.service).sessions

    def receive(self, topic: str, payload: bytes = b'{"Power": 5}') -> None:
        deliver(self.service, Publish(topic, payload, 0, 0, False, False))

    def edit(self, text: str) -> None:
        self.service._sources.set_mappings(parse_mappings(Path("m.toml"), text))

    def report(self) -> StatusReport:
        self.service._write_status("running")
        return build_status_report(observe_stack(self.folder), None)

    def list_unread(self) -> list[str]:
        return [entry["topic"] for entry in self.report()["unread_topics"]]


@pytest.fixture
def plugs(tmp_path: Path) -> Iterator[UnconnectedService]:
    plugs = UnconnectedService(tmp_path)
    yield plugs
    plugs.service._log_writer.close()


def test_topic_that_a_preset_skips_is_a_note_until_it_is_ignored(plugs: UnconnectedService) -> None:
    for topic in ("tele/a/SENSOR", "tele/a/weather", "tele/a/set"):
        plugs.receive(topic)
    plugs.receive("tele/a/STATE", b"{")

    report = plugs.report()
    (note,) = report["notes"]
    assert note["text"].startswith("mapping plugs takes nothing from 'tele/a/weather'; ")
    assert "learn --mqtt mqtt://broker.invalid:1884`" in note["text"]
    assert "secret" not in str(report)

    plugs.edit(MAPPING + 'ignore_topics = ["#/weather"]')
    assert plugs.list_unread() == []
    plugs.receive("tele/a/weather")
    assert plugs.list_unread() == []


def test_topic_with_values_in_only_some_messages_is_not_listed_again(plugs: UnconnectedService) -> None:
    plugs.receive("tele/a/SENSOR", b"{}")
    assert plugs.list_unread() == ["tele/a/SENSOR"]

    plugs.receive("tele/a/SENSOR")
    plugs.receive("tele/a/SENSOR", b"{}")
    assert plugs.list_unread() == []


def test_reading_that_fields_leaves_out_is_not_listed(plugs: UnconnectedService) -> None:
    plugs.edit(MAPPING.replace("tasmota", "number") + 'fields = ["power"]')
    plugs.receive("sensors/a/uptime", b"5")
    assert (plugs.session.counts.ignored, plugs.list_unread()) == (1, [])


def test_journaled_messages_that_no_longer_match_are_one_loss_and_no_dead_letters(plugs: UnconnectedService) -> None:
    plugs.session.journal = JournalAccess(plugs.folder, "key")
    plugs.edit(MAPPING + 'topic = "tlee/#"')
    plugs.receive("tele/a/SENSOR")  # The mapping's previous version still takes this one.
    for _ in range(100):
        plugs.receive("plant/a/SENSOR")

    plugs.report()
    report = plugs.report()
    (loss,) = [condition for condition in report["conditions"] if condition["kind"] == "loss"]
    assert "has lost 100 messages" in loss["text"]
    assert (loss["level"], len(report["alarms"])) == ("alert", 1)
    assert (plugs.session.counts.rows, plugs.session.counts.dead_letters) == (1, 0)
