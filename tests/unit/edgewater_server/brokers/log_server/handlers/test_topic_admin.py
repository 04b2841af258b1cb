"""Tests for describing and incrementally changing topic settings."""

from types import SimpleNamespace

import pytest

from edgewater_server.brokers.log_server.error_codes import ErrorCode, ProtocolError
from edgewater_server.brokers.log_server.handlers.topic_admin import _apply_config_operation, describe_configs
from edgewater_server.brokers.log_server.settings import LogSettings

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
def test_list_setting_operations_match_apache_kafka(
    before: str | None, operation: int, given: str | None, after: str | None
) -> None:
    assert (
        _apply_config_operation(before, SimpleNamespace(name="cleanup.policy", config_operation=operation, value=given))
        == after
    )


@pytest.mark.parametrize(
    ("name", "operation", "code"),
    [("retention.ms", APPEND, ErrorCode.INVALID_CONFIG), ("cleanup.policy", 9, ErrorCode.INVALID_REQUEST)],
)
def test_unknown_operation_or_list_operation_on_a_number_is_rejected(
    name: str, operation: int, code: ErrorCode
) -> None:
    with pytest.raises(ProtocolError) as raised:
        _apply_config_operation("1", SimpleNamespace(name=name, config_operation=operation, value="2"))
    assert raised.value.code is code


@pytest.mark.parametrize("keys", [None, [], ["num.partitions"]])
def test_describe_configs_returns_the_requested_keys_or_all(keys: list[str] | None) -> None:
    node = SimpleNamespace(resource_type=4, resource_name="", configuration_keys=keys)
    request = SimpleNamespace(body=SimpleNamespace(resources=[node]))
    (found,) = describe_configs(SimpleNamespace(settings=LogSettings()), request).results
    names = [each.name for each in found.configs]
    assert names == sorted(names)
    assert "num.partitions" in names if keys is None else names == keys
