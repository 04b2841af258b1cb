"""The names of devices behind a gateway."""

import pytest

from edgewater.errors import RejectError
from edgewater.protocol.names import (
    check_child,
    check_device,
    check_device_or_child,
    child_device,
    get_gateway,
    sanitize_device_name,
)
from edgewater.protocol.sharding import shard_of


def test_child_device_joins_the_names_and_get_gateway_finds_the_first() -> None:
    assert child_device("gw1", "meter-7") == check_device_or_child("gw1~meter-7") == "gw1~meter-7"
    assert get_gateway("gw1~meter-7") == "gw1"
    assert get_gateway("gw1.meter-7") == ""


@pytest.mark.parametrize("name", ["", ".", "..", "a~b", "a b", "a/b", "z\u00e4hler", "a\n", "x" * 129])
def test_invalid_short_name_is_rejected_by_every_validator(name: str) -> None:
    with pytest.raises(RejectError, match="child name"):
        check_child(name)
    with pytest.raises(RejectError, match="child name"):
        check_device_or_child(f"gw1~{name}")


def test_full_name_has_at_most_128_characters() -> None:
    assert len(child_device("gw1", "x" * 124)) == 128
    with pytest.raises(RejectError, match="it has 129 characters, and at most 128"):
        child_device("gw1", "x" * 125)


def test_name_of_a_child_is_no_name_for_a_connected_device() -> None:
    with pytest.raises(RejectError, match="names a child of the gateway gw1"):
        check_device("gw1~meter-7")
    assert sanitize_device_name("gw1~meter-7") == "gw1-meter-7"
    assert "~" not in sanitize_device_name("gw1~\u8a08\u5668")


def test_child_has_the_shard_of_its_gateway() -> None:
    assert {shard_of(f"gw1~meter-{unit}") for unit in range(30)} == {shard_of("gw1")}
