"""A "did you mean" hint names what was misspelled, and never an unrelated word."""

import pytest

from edgewater.cli.main import main
from edgewater.text.suggestions import find_closest_name

NAMES = ["remove", "replace", "ca_file", "device", "dir", "--ca-file", "--timezone", "timeout_s", "set"]


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("devcie", "device"),
        ("dri", "dir"),
        ("sat", "set"),
        ("timeout", "timeout_s"),
        ("--time-zone", "--timezone"),
        ("remvoe", "remove"),
        ("rename", None),
        ("scale", None),
        ("--scale", None),
    ],
)
def test_closest_name_is_a_likely_slip_or_none(typed, meant) -> None:
    assert find_closest_name(typed, NAMES) == meant


def test_devices_rename_names_the_command_that_sets_a_name(capsys) -> None:
    with pytest.raises(SystemExit):
        main(["devices", "rename", "a", "b"])
    assert "`edgewater devices set ID name=NAME`" in capsys.readouterr().err
