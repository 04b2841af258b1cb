"""Recognize the mappings that store Home Assistant's states."""

import pytest

from edgewater_server.alarms.definition.statestream import StatestreamDevices
from lake.devices.selector import ALL, parse_selector
from stream_jobs.ingest.mappings.definition.topic_patterns import NameTemplate, to_device_name
from stream_jobs.ingest.mappings.learning.statestream import make_statestream_keys

GUIDE = {"name": "home", "topic": "statestream/+/+/state", "device": "home", "reading": "{1}.{2}"}


@pytest.mark.parametrize("template", ["home", "My house", "{0}", "ha-{2}", "ha.{1}.{2}"])
@pytest.mark.parametrize("topic", ["statestream/+/+/state", "flat/+/+/state", "homeassistant/#"])
def test_device_that_a_statestream_mapping_writes_is_excluded(template, topic) -> None:
    echo_topic = topic.partition("/")[0] + "/sensor/tank_level/state"
    device = to_device_name(NameTemplate(template).fill(echo_topic, {}.get))

    for topics in (topic, ["other/+", topic]):
        excluded = StatestreamDevices([GUIDE | {"topic": topics, "device": template}], ALL, "homeassistant")
        assert device in excluded
        assert "tank" not in excluded
        assert not excluded.notices


@pytest.mark.parametrize("is_alone", [True, False])
def test_mapping_that_learn_proposes_is_recognized(is_alone) -> None:
    keys = make_statestream_keys("houses/lake", is_alone=is_alone)
    device = to_device_name(NameTemplate(keys["device"]).fill("houses/lake/sensor/tank_level/state", {}.get))
    assert device in StatestreamDevices([keys], ALL, "homeassistant")


def test_esphome_preset_loses_only_the_device_that_is_a_base_topic() -> None:
    excluded = StatestreamDevices([{"preset": "esphome"}], ALL, "discovery")
    assert [name for name in ("statestream", "discovery", "esp-1") if name not in excluded] == ["esp-1"]


@pytest.mark.parametrize(
    "mappings",
    [[GUIDE | {"topic": "plant/+/+/state", "reading": "{2}"}], [GUIDE | {"topic": "#"}], [{"topic": 3}, 4], "home"],
)
def test_other_and_invalid_mappings_exclude_nothing(mappings) -> None:
    excluded = StatestreamDevices(mappings, ALL, "homeassistant")
    assert "home" not in excluded
    assert not excluded.notices


@pytest.mark.parametrize(
    ("template", "selector", "is_exported"),
    [
        ("home", "*", False),
        ("home", "site=north", False),
        ("home", "h*", True),
        ("h{2}", "home", True),
        ("{2}", "all", True),
    ],
)
def test_device_that_is_still_exported_gets_a_warning(template, selector, is_exported) -> None:
    excluded = StatestreamDevices([GUIDE | {"device": template}], parse_selector(selector), "homeassistant")
    assert ("home" not in excluded) == is_exported
    assert bool(excluded.notices) == is_exported
