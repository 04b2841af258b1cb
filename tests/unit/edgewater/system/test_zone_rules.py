"""The choice between the system's rules of time zones and those of the package `tzdata`."""

import pickle
import zoneinfo
from datetime import datetime, timedelta
from importlib.resources import files

import pytest

from edgewater.system.zone_rules import load_zone


@pytest.mark.parametrize(("version", "offset_hours"), [(None, 1), ("2019c", 1), ("unknown", 1), ("2999a", 9)])
def test_system_rules_are_used_only_if_they_are_newer(tmp_path, version, offset_hours):
    (tmp_path / "Europe").mkdir()
    (tmp_path / "Europe/Vaduz").write_bytes(files("tzdata").joinpath("zoneinfo/Asia/Tokyo").read_bytes())
    if version:
        (tmp_path / "tzdata.zi").write_text(f"# version {version}\n")

    zoneinfo.reset_tzpath([tmp_path])
    zoneinfo.ZoneInfo.clear_cache(only_keys=["Europe/Vaduz"])
    try:
        zone = load_zone.__wrapped__("Europe/Vaduz")
    finally:
        zoneinfo.reset_tzpath()
        zoneinfo.ZoneInfo.clear_cache(only_keys=["Europe/Vaduz"])

    assert datetime(2026, 1, 1, tzinfo=zone).utcoffset() == timedelta(hours=offset_hours)


def test_zone_is_the_same_after_pickling():
    zone = load_zone("Europe/Vienna")
    assert pickle.loads(pickle.dumps(zone)) is zone  # noqa: S301 - written on this line
    assert str(zone) == "Europe/Vienna"
