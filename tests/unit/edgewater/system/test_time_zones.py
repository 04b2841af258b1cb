"""Test that every setting that takes a time zone accepts the same spellings."""

from pathlib import Path

import pytest

from edgewater.errors import RejectError
from edgewater.file_formats.reading.local_times import parse_timezone
from edgewater.system.time_zones import check_timezone, resolve_timezone
from edgewater.system.zone_rules import load_zone
from stream_jobs.ingest.mappings.definition.config import parse_mappings


@pytest.mark.parametrize("name", ["Europe/Berlin", "europe/berlin", "EUROPE/BERLIN"])
def test_zone_is_accepted_in_any_letter_case(name):
    text = f'[[mappings]]\nname = "m"\npreset = "tasmota"\ntimezone = "{name}"\n'
    (mapping,) = parse_mappings(Path("m.toml"), text)
    assert mapping.rules[0].timezone == check_timezone(name) == resolve_timezone(name) == "Europe/Berlin"
    assert parse_timezone(name) == load_zone("Europe/Berlin")


def test_unlisted_zone_file_is_accepted_only_for_local_use():
    assert resolve_timezone("Factory") == "Factory"
    with pytest.raises(RejectError, match="there is no time zone"):
        check_timezone("Factory")


@pytest.mark.parametrize("name", ["Berlin", "Europe/Berln", "Europe.Berlin"])
def test_unknown_zone_is_refused_with_the_closest_name(name):
    with pytest.raises(RejectError, match="did you mean Europe/Berlin"):
        resolve_timezone(name)
