"""Parse the keys of a `[[mappings]]` table that name its source: filters, brokers, a Kafka topic or an HTTP token."""

import functools
import itertools

from edgewater.errors import SettingsError, quote_value
from edgewater.protocol.mqtt_url import parse_broker_urls
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_SHARDS, LOG_TABLES, is_kafka_topic
from edgewater.settings.loading import get_declared_fields
from edgewater.settings.secret_references import SECRET_PREFIXES
from edgewater.settings.toml_table import TomlTable
from edgewater.settings.values import check_value
from stream_jobs.kafka.connection import KafkaConnection

from .config_keys import apply_check
from .topic_patterns import compile_pattern, find_common_filter

FILTERS_MAX = 32
_SOURCE_KEYS = (
    "bootstrap_servers",
    "identity",
    "security_protocol",
    "sasl_mechanism",
    "sasl_username",
    "sasl_password_file",
    "ca_file",
)
_OWN_TOPICS = (LOG_BATCHES, LOG_CHECKPOINTS, LOG_SHARDS, LOG_TABLES)


def parse_topic_filters(table: TomlTable, default: str) -> tuple[str, ...]:
    """Return the filters in `topic`, which is a text or a list, or else `default`."""
    value = table.values.get("topic", "")
    if value == "" and not default:
        table.fail('this mapping has no topic; write topic = "..." (an MQTT filter), preset, kafka or http_token')
    filters = tuple(value) if isinstance(value, list) else (value or default,)
    if not 1 <= len(filters) <= FILTERS_MAX:
        table.fail(f"topic has {len(filters)} filters; write 1 to {FILTERS_MAX}", "topic")

    for topic in filters:
        apply_check(table, "topic", compile_pattern, topic)
        if "#" in topic[:-1] or "\0" in topic:
            table.fail(f"topic {quote_value(topic)}: an MQTT broker accepts # only as the last level", "topic")
        if "http_token" in table and topic.startswith("/"):
            table.fail("a request's topic is its path without the first slash; remove that slash", "topic")

    for first, second in itertools.combinations(filters, 2):
        if common := find_common_filter(first, second):
            table.fail(
                f"the filters {quote_value(first)} and {quote_value(second)} overlap in {quote_value(common)}, "
                "whose messages a broker may deliver twice; remove or narrow one of them",
                "topic",
            )
    return filters


def parse_kafka_topic(table: TomlTable) -> str:
    """Return the Kafka topic to read, or "" if the mapping reads from MQTT."""
    kafka: str = table.text("kafka")
    if "kafka" not in table:
        for key in _SOURCE_KEYS:
            if key in table:
                table.fail(f'{key} is for a mapping of a Kafka topic; write kafka = "..." too', key)
        return ""

    if "mqtt" in table:
        table.fail("a mapping reads from mqtt or from kafka; write two mappings to read both", "kafka")
    if not is_kafka_topic(kafka):
        table.fail(f"kafka is {quote_value(kafka)}; use 1 to 249 letters, digits, '_', '.', '-'", "kafka")
    if kafka in _OWN_TOPICS:
        table.fail(f"kafka is {kafka}, in which Edgewater keeps its rows; choose another topic", "kafka")
    return kafka


def parse_http_token(table: TomlTable) -> str:
    """Return the reference to the token, or "" if the mapping takes no HTTP requests. No error shows the value."""
    if "http_token" not in table:
        return ""
    reference = table.values["http_token"]
    if not isinstance(reference, str) or not reference.startswith(SECRET_PREFIXES):
        table.fail('this file gets copied and displayed, so write http_token = "file:PATH" or "env:NAME"', "http_token")

    for key in ("mqtt", "kafka"):
        if key in table:
            table.fail(f"a mapping reads from {key} or takes HTTP requests; write two mappings for both", key)
    return reference


class _SourceConnection(KafkaConnection):
    """The connection to a mapping's own Kafka. It inherits nothing, so the log's password never goes there."""

    service = "the mapping's Kafka"

    def name_setting(self, name: str) -> str:
        return f"[[mappings]] {name}"


def parse_source(table: TomlTable) -> KafkaConnection | None:
    """Return the connection to the mapping's own Kafka, or None if it has none."""
    values = {key: table.values[key] for key in _SOURCE_KEYS if key in table}
    if not values.get("bootstrap_servers"):
        for key in values.keys() - {"bootstrap_servers"}:
            table.fail(f"{key} is only for a separate Kafka; name it in bootstrap_servers", key)
        return None
    if "sasl_username" in values and "sasl_password_file" not in values:
        table.fail("sasl_username needs sasl_password_file, the file with the password", "sasl_username")

    fields = get_declared_fields(KafkaConnection)
    for key, value in values.items():
        apply_check(table, key, functools.partial(check_value, field=fields[key][1], where=key), value)
    try:
        return _SourceConnection(**values)
    except SettingsError as error:
        table.fail(str(error), "bootstrap_servers")


def check_broker_urls(text: str) -> str:
    if text:
        parse_broker_urls(text)
    return text
