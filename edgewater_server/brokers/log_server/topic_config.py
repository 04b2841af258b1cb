"""Validate and parse topic settings.

Names and meanings are Apache Kafka's (https://kafka.apache.org/documentation/#topicconfigs). The server applies the
settings listed in `get_topic_defaults()`, except min.insync.replicas and compression.type, which have no alternatives
on this server. Other known settings are stored and reported but have no effect. An unknown name or an invalid value is
rejected with INVALID_CONFIG.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

from .error_codes import ErrorCode, ProtocolError
from .settings import LogSettings

# Kafka's codes for the types of settings.
_INT = 3
_LONG = 5
_LIST = 7
_STRING = 2
_DOUBLE = 6
_BOOLEAN = 1

_INT_MAX = (1 << 31) - 1
_LONG_MAX = (1 << 63) - 1
_POLICIES = {"delete", "compact"}


class _IntegerSetting(NamedTuple):
    type_code: int
    minimum: int
    maximum: int


_INTEGER_SETTINGS = {
    "delete.retention.ms": _IntegerSetting(_LONG, 0, _LONG_MAX),
    "file.delete.delay.ms": _IntegerSetting(_LONG, 0, _LONG_MAX),
    "flush.messages": _IntegerSetting(_LONG, 1, _LONG_MAX),
    "flush.ms": _IntegerSetting(_LONG, 0, _LONG_MAX),
    "index.interval.bytes": _IntegerSetting(_INT, 0, _INT_MAX),
    "max.compaction.lag.ms": _IntegerSetting(_LONG, 1, _LONG_MAX),
    "max.message.bytes": _IntegerSetting(_INT, 61, _INT_MAX),
    "message.timestamp.difference.max.ms": _IntegerSetting(_LONG, 0, _LONG_MAX),
    "min.compaction.lag.ms": _IntegerSetting(_LONG, 0, _LONG_MAX),
    "min.insync.replicas": _IntegerSetting(_INT, 1, _INT_MAX),
    "retention.bytes": _IntegerSetting(_LONG, -1, _LONG_MAX),
    "retention.ms": _IntegerSetting(_LONG, -1, _LONG_MAX),
    "segment.bytes": _IntegerSetting(_INT, 4096, _INT_MAX),
    "segment.index.bytes": _IntegerSetting(_INT, 4, _INT_MAX),
    "segment.jitter.ms": _IntegerSetting(_LONG, 0, _LONG_MAX),
    "segment.ms": _IntegerSetting(_LONG, 1, _LONG_MAX),
}
_CHOICES = {
    "compression.type": ("producer",),
    "message.timestamp.type": ("CreateTime", "LogAppendTime"),
    "preallocate": ("false", "true"),
    "unclean.leader.election.enable": ("false", "true"),
}

CONFIG_TYPES: dict[str, int] = {
    "cleanup.policy": _LIST,
    "min.cleanable.dirty.ratio": _DOUBLE,
    **{name: setting.type_code for name, setting in _INTEGER_SETTINGS.items()},
    **{name: _BOOLEAN if "true" in choices else _STRING for name, choices in _CHOICES.items()},
}
"""The type of each known setting, numbered as in DescribeConfigs (ConfigDef.Type)."""


@dataclass(frozen=True)
class TopicConfig:
    """The effective values of the topic settings that the server applies."""

    message_bytes_max: int
    log_append_time: bool
    segment_bytes: int
    segment_ms: int
    compact: bool
    delete: bool
    retention_ms: int
    """For this field and `retention_bytes`, -1 means no limit."""
    retention_bytes: int
    delete_retention_ms: int
    min_dirty_ratio: float
    min_compaction_lag_ms: int
    max_compaction_lag_ms: int

    @classmethod
    def from_configs(cls, configs: Mapping[str, str], settings: LogSettings) -> TopicConfig:
        """Parse a topic's own settings, using the server's defaults for the rest."""
        values = {**get_topic_defaults(settings), **configs}
        policies = _parse_policies(values["cleanup.policy"])
        compact = "compact" in policies
        segment_ms = int(values["segment.ms"])
        max_lag_ms = int(values["max.compaction.lag.ms"])
        return cls(
            message_bytes_max=int(values["max.message.bytes"]),
            log_append_time=values["message.timestamp.type"] == "LogAppendTime",
            segment_bytes=int(values["segment.bytes"]),
            segment_ms=min(segment_ms, max_lag_ms) if compact else segment_ms,
            compact=compact,
            delete="delete" in policies,
            retention_ms=int(values["retention.ms"]),
            retention_bytes=int(values["retention.bytes"]),
            delete_retention_ms=int(values["delete.retention.ms"]),
            min_dirty_ratio=float(values["min.cleanable.dirty.ratio"]),
            min_compaction_lag_ms=int(values["min.compaction.lag.ms"]),
            max_compaction_lag_ms=max_lag_ms,
        )


def _parse_policies(value: str) -> set[str]:
    return {policy.strip() for policy in value.split(",")}


def get_topic_defaults(settings: LogSettings) -> dict[str, str]:
    """Return the default values of the commonly used topic settings."""
    return {
        "cleanup.policy": "delete",
        "compression.type": "producer",
        "delete.retention.ms": "86400000",
        "max.compaction.lag.ms": str(_LONG_MAX),
        "max.message.bytes": str(settings.message_bytes_max),
        "message.timestamp.type": "CreateTime",
        "min.cleanable.dirty.ratio": "0.5",
        "min.compaction.lag.ms": "0",
        "min.insync.replicas": "1",
        "retention.bytes": "-1",
        "retention.ms": "-1",
        "segment.bytes": str(settings.segment_bytes),
        "segment.ms": "604800000",
    }


def check_configs(configs: Mapping[str, str | None]) -> dict[str, str]:
    """Validate `configs` and return them without the None values, which select the default.

    Raise ProtocolError (INVALID_CONFIG) for the first invalid setting.
    """
    checked = {name: value for name, value in configs.items() if value is not None}
    for name, value in checked.items():
        problem = _check_value(name, value)
        if problem:
            raise ProtocolError(ErrorCode.INVALID_CONFIG, f"topic setting {name[:100]}: {problem}")
    min_lag_ms = int(checked.get("min.compaction.lag.ms", 0))
    max_lag_ms = int(checked.get("max.compaction.lag.ms", _LONG_MAX))
    if min_lag_ms > max_lag_ms:
        message = f"topic setting min.compaction.lag.ms of {min_lag_ms} exceeds max.compaction.lag.ms of {max_lag_ms}"
        raise ProtocolError(ErrorCode.INVALID_CONFIG, message)
    return checked


def _check_value(name: str, value: str) -> str:
    """Return an error message if the setting is unknown or its value is invalid, otherwise ""."""
    if name in _INTEGER_SETTINGS:
        _, minimum, maximum = _INTEGER_SETTINGS[name]
        try:
            number = int(value)
        except ValueError:
            return f"{value[:100]!r} is not a whole number"
        return "" if minimum <= number <= maximum else f"{number} is not in {minimum} to {maximum}"
    if name in _CHOICES:
        return "" if value in _CHOICES[name] else f"{value[:100]!r} is not one of {', '.join(_CHOICES[name])}"
    if name == "cleanup.policy":
        return "" if _parse_policies(value) <= _POLICIES else "use delete, compact or both"
    if name == "min.cleanable.dirty.ratio":
        try:
            return "" if 0 <= float(value) <= 1 else f"{value[:100]} is not in 0 to 1"
        except ValueError:
            return f"{value[:100]!r} is not a number"
    return "there is no such setting here"
