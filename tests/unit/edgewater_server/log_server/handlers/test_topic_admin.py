"""Changes of topic settings one by one: set, delete, append, subtract."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from edgewater_server.log_server.error_codes import Code, ProtocolError
from edgewater_server.log_server.handlers.topic_admin import _changed, describe_configs
from edgewater_server.log_server.settings import LogSettings

SET, DELETE, APPEND, SUBTRACT = range(4)


@pytest.mark.parametrize(
    ("before", "operation", "given", "after"),
    [
        (None, SET, "compact", "compact"),
        ("compact", SET, None, None),
        ("compact", DELETE, "ignored", None),
        ("compact", APPEND, "delete", "compact,delete"),
        ("compact", APPEND, "compact", "compact"),
        (None, APPEND, "compact", "delete,compact"),
        ("compact, delete", SUBTRACT, "compact", "delete"),
        ("delete", SUBTRACT, "compact", "delete"),
    ],
)
def test_lists_change(before: str | None, operation: int, given: str | None, after: str | None) -> None:
    """As Apache Kafka changes them; a setting that a topic does not have is its default."""
    assert _changed(before, SimpleNamespace(name="cleanup.policy", config_operation=operation, value=given)) == after


@pytest.mark.parametrize(
    ("name", "operation", "code"),
    [("retention.ms", APPEND, Code.INVALID_CONFIG), ("cleanup.policy", 9, Code.INVALID_REQUEST)],
)
def test_what_cannot_change(name: str, operation: int, code: Code) -> None:
    """A number is no list, and there are four operations."""
    with pytest.raises(ProtocolError) as raised:
        _changed("1", SimpleNamespace(name=name, config_operation=operation, value="2"))
    assert raised.value.code is code


@pytest.mark.parametrize("keys", [None, [], ["num.partitions"]])
def test_only_the_settings_that_were_asked_for_are_described(keys: list[str] | None) -> None:
    """None means all."""
    node = SimpleNamespace(resource_type=4, resource_name="", configuration_keys=keys)
    request = SimpleNamespace(body=SimpleNamespace(resources=[node]))
    (found,) = describe_configs(SimpleNamespace(settings=LogSettings()), request).results
    names = [each.name for each in found.configs]
    assert names == sorted(names)
    assert "num.partitions" in names if keys is None else names == keys
