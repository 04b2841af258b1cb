"""Tests of the selector's text and TOML forms, and of what children inherit."""

import msgspec
import pytest

from edgewater_server.alarms.definition.config import AlarmConfig
from lake.devices.registry import RegistryEntry, make_metadata_lookup
from lake.devices.selector import Selector, parse_selector

REGISTRY = {
    "pump-1": {"site": "north", "label.kind": "pi4"},
    "pump-2": {"site": "Hall [2]", "position": "52.1,13.4"},
    "fan-1": {"site": "north*"},
    "gw": {"site": "north"},
    "gw~own": {"site": "north"},
    "gw~plain": {},
}
get_values = make_metadata_lookup({name: RegistryEntry(values=values) for name, values in REGISTRY.items()})


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("pump-* site=north label.kind=pi4", "pump-1"),
        ("fan-1 pump-[2,3]", "fan-1 pump-2"),
        ("fan-1,pump-1 site=north", "pump-1"),
        ("site=north", "gw gw~own gw~plain pump-1"),
        ("site='Hall [2]'", "pump-2"),
        ("position=52.1,13.4", "pump-2"),
        ("*-? site=north site='Hall [2]'", "pump-1 pump-2"),
        ("*-? site=north*", "fan-1 pump-1"),
    ],
)
def test_text_selects_devices_and_survives_printing_and_storing(text, expected):
    selector = parse_selector(text)

    assert selector.select(REGISTRY, get_values) == expected.split()
    assert parse_selector(str(selector)) == selector
    assert msgspec.json.decode(msgspec.json.encode(selector), type=Selector) == selector


def test_value_with_a_star_is_exact_if_it_is_in_use_or_was_stored_by_an_earlier_release():
    stored = msgspec.json.decode(b'{"conditions":[["site","north*"]]}', type=Selector)

    assert stored.select(REGISTRY, get_values) == ["fan-1"]
    assert parse_selector("site=north*", {("site", "north*")}) == stored


@pytest.mark.parametrize("words", [["site=Hall [2]"], ["site='Hall [2]'"], ["pump-*", "site=Hall [2]"]])
def test_value_with_spaces_may_be_quoted_for_the_shell_or_inside_the_argument(words):
    assert parse_selector(words).select(REGISTRY, get_values) == ["pump-2"]


@pytest.mark.parametrize(
    ("keys", "inherits"),
    [
        ('to = "log"', True),
        ('to = "log"\ninherit = false', False),
        ('to = ["log", "valve"]', False),
        ('to = "valve"\ninherit = true', True),
    ],
)
def test_rule_with_a_call_selects_by_inheritance_only_if_it_opts_in(tmp_path, keys, inherits):
    file = tmp_path / "edgewater.toml"
    file.write_text(
        f'[[alarms]]\nname = "hot"\ndevice = "gw*"\nsite = "north"\nreading = "t"\nabove = 8\n{keys}\n'
        '[to.log]\nfile = "x"\n[to.valve]\ncall = "close"\ndevice = "gw"\nstart = {}\n'
    )

    selected = AlarmConfig(file).alarms["hot"].watches.select(REGISTRY, get_values)
    assert selected == (["gw", "gw~own", "gw~plain"] if inherits else ["gw", "gw~own"])
