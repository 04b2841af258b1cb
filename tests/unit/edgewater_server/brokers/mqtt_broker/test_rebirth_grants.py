"""Test when the mapping service may publish Sparkplug's commands."""

import pytest

from edgewater.cli.main import main
from edgewater_server.brokers.mqtt_broker import service
from tests.support.fakes.journaling_broker import create_broker, save

SPARKPLUG = '[[mappings]]\nname = "plant"\nformat = "sparkplug"\n'


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (SPARKPLUG, {"spBv1.0/+/NCMD/+"}),
        (
            SPARKPLUG + 'topic = ["spBv1.0/hall/#", "spBv1.0/yard/+/n/#"]',
            {"spBv1.0/hall/NCMD/+", "spBv1.0/yard/NCMD/n"},
        ),
        (SPARKPLUG + "rebirth = false", set()),
        (SPARKPLUG + 'kafka = "plant"', set()),
        ('[[mappings]]\nname = "plant"\npreset = "sparkplug"', set()),
    ],
)
def test_mosquittos_rules_grant_commands_only_to_the_nodes_of_a_mapping_that_asks(tmp_path, capsys, text, expected):
    save(tmp_path, text)
    assert main(["mqtt", "acl", "--config", str(tmp_path / "edgewater.toml")]) == 0

    blocks = {lines[0]: lines[1:] for lines in map(str.splitlines, capsys.readouterr().out.split("\n\n"))}
    granted = {(user, line) for user, lines in blocks.items() for line in lines if "NCMD" in line}
    users = ("user service:mapping", "user service/mapping")
    assert granted == {(user, f"topic write {topic}") for user in users for topic in expected}


def test_embedded_brokers_grant_follows_the_saved_mapping(tmp_path):
    broker = create_broker(tmp_path, "")
    saved_access = service._SavedAccess(tmp_path / "edgewater.toml")

    for text, is_granted in (
        (SPARKPLUG, True),
        (SPARKPLUG + "rebirth = 7", True),
        (SPARKPLUG + "rebirth = false", False),
    ):
        save(tmp_path, text)
        saved_access.apply_changes(broker)
        assert broker.router.is_permitted("service:mapping", "publish to", "spBv1.0/g/NCMD/n") is is_granted
        assert not broker.router.is_permitted("service:mapping", "publish to", "spBv1.0/g/DCMD/n/pump")
