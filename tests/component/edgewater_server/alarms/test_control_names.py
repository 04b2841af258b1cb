"""Commands go to the name by which a real mapping has heard the device."""

import pytest

from edgewater_server.brokers.mqtt_broker.command_topics import CommandTopic
from lake.commits import open_commits
from stream_jobs.ingest.mappings.decoding.device_owners import list_full_names
from stream_jobs.presence.topic_names import SPELLING_US
from tests.component.edgewater_server.alarms.test_control_availability import TASMOTA, MappedSite
from tests.component.edgewater_server.alarms.test_control_loop import Site
from tests.support.cases import as_extended

ZIGBEE = 'preset = "zigbee2mqtt"'
SET = "zigbee2mqtt/{device}/set"
CONTROL = '[controls.lamp]\ndevice = "{}"\nmqtt = "{}"\non = "ON"\noff = "OFF"\ndefault = "off"\nconfirm = "state"\n'


class NamedSite(Site):
    """`sent` has the topic and the value of each command."""

    def start_mapping(self, keys, device, template):
        self.mapping = MappedSite(self.folder / "mapped", keys, clock=self.clock)
        self.mapping.run_dir = self.folder / "run"
        self.heard_s = 0
        self.start(CONTROL.format(device, template))

    def start_send(self, control, device, value, deadline_s):
        return super().start_send(control, device, (control.build_topic(device), value), deadline_s)

    def hear(self, topic, *, after_s=2):
        self.heard_s += after_s
        self.clock.advance(after_s)
        self.mapping.handler.report_activity()
        self.mapping.publish(self.heard_s, topic, '{"id": "living room", "lux": 1}')
        self.run(0, 0)


@pytest.fixture
def site(tmp_path):
    (tmp_path / "mapped").mkdir()
    with open_commits(str(tmp_path / "lake"), create=True) as lake:
        yield NamedSite(tmp_path, lake)


@pytest.mark.parametrize(
    ("keys", "heard", "device", "template", "topic"),
    [
        (ZIGBEE, ["zigbee2mqtt/living room"], "living-room", SET, "zigbee2mqtt/living room/set"),
        (TASMOTA, ["tele/anna/a/STATE", "tele/ben/a/STATE"], "ben-a", "cmnd/{device}/POWER", "cmnd/ben/a/POWER"),
        (
            TASMOTA,
            ["tele/anna/a/STATE", "tele/a/STATE"],
            list_full_names("a")[1],
            "cmnd/{device}/POWER",
            "cmnd/a/POWER",
        ),
        (ZIGBEE, ["zigbee2mqtt/edgewater/a"], "edgewater-a", "{device}/set", "edgewater-a/set"),
        *as_extended(
            (
                ZIGBEE,
                ["zigbee2mqtt/attic/Küche"],
                list_full_names("attic/Küche")[0],
                SET,
                "zigbee2mqtt/attic/Küche/set",
            ),
            (TASMOTA, ["tele/anna/a/STATE", "tele/ben/a/STATE"], "a", "cmnd/anna/{device}/POWER", "cmnd/anna/a/POWER"),
            (
                'topic = "in/#"\ndevice = "{field:id}"',
                ["in/living room"],
                "living-room",
                "out/{device}",
                "out/living-room",
            ),
        ),
    ],
)
def test_command_goes_to_the_heard_name_which_the_broker_guards(site, keys, heard, device, template, topic):
    site.start_mapping(keys, device, template)
    for name in heard:
        site.hear(name)
    site.ask("on")
    assert (site.sent, site.view.topic) == ([(topic, "on")], topic)
    assert CommandTopic("lamp", device, template).matches(topic)


def test_heard_name_outlasts_the_mappings_list_and_a_restart(site):
    site.start_mapping(ZIGBEE, "living-room", SET)
    site.hear("zigbee2mqtt/living room")
    site.service.close()
    (site.folder / "run" / "mapping-devices.json").unlink()
    site.start()
    site.run(11)
    site.ask("off")
    assert site.sent == [("zigbee2mqtt/living room/set", "off")]


def test_changed_topic_ends_an_unconfirmed_on(site):
    site.start_mapping(ZIGBEE, "living-room", SET)
    site.ask("on")
    site.hear("zigbee2mqtt/living room")
    assert site.sent == [("zigbee2mqtt/living-room/set", "on"), ("zigbee2mqtt/living room/set", "off")]
    assert site.list_problems() == ["control:lamp/living-room:on-ended"]


@pytest.mark.parametrize(("first", "second"), [("living room", "living-room"), ("living-room", "living room")])
def test_second_spelling_is_a_problem_and_gets_the_commands_only_once_it_is_alone(site, first, second):
    site.start_mapping(ZIGBEE, "living-room", SET)
    site.hear(f"zigbee2mqtt/{first}")
    site.hear(f"zigbee2mqtt/{second}")
    site.mapping.restart_mapping()
    site.hear(f"zigbee2mqtt/{second}")
    assert (site.view.topic, site.list_problems()) == (
        f"zigbee2mqtt/{first}/set",
        ["control:lamp/living-room:two-names"],
    )

    site.hear(f"zigbee2mqtt/{second}", after_s=SPELLING_US / 1e6)
    site.hear(f"zigbee2mqtt/{second}")
    assert (site.view.topic, site.list_problems()) == (f"zigbee2mqtt/{second}/set", [])
