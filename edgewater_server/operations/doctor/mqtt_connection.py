"""Check that each service can connect, subscribe and publish at the MQTT brokers that its settings name.

A service whose `mqtt` is not set is skipped, because `edgewater up` gives it the stack's own broker. The test message
is empty, is not retained, and goes to a device called `edgewater-doctor`.

Limits: Mosquitto confirms every subscription and then withholds what the client may not read, so a missing permission
to read cannot be detected there.
"""

import functools
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from edgewater import limits
from edgewater.errors import SettingsError
from edgewater.protocol.call_messages import CALL_TOPIC_PREFIX, REPLY_TOPIC_PREFIX
from edgewater.protocol.mqtt_url import parse_broker_urls, parse_mqtt_url
from edgewater.protocol.topics import DESIRED_TOPIC_PREFIX, REPORTED_TOPIC_PREFIX, ack_topic
from edgewater.settings.loading import load_settings
from edgewater.settings.sections import import_settings_class
from edgewater.text.doctor_findings import Finding
from edgewater_server.stack_files.configuration import StackConfig
from stream_jobs.ingest.bridge.settings import BridgeSettings
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mqtt_client.probe import MqttProbe
from stream_jobs.ingest.mqtt_client.topic_filters import FILTER_LIMIT_ADVICE, list_topic_filters, split_shards
from stream_jobs.shard_sets import GROUPED, parse_shards

_DEVICE = "edgewater-doctor"
_THREADS = 8
_TOPICS = {
    "gateway": (f"{REPLY_TOPIC_PREFIX}{_DEVICE}/+", CALL_TOPIC_PREFIX + _DEVICE),
    "controller": (f"{REPORTED_TOPIC_PREFIX}+", DESIRED_TOPIC_PREFIX + _DEVICE),
}
"""The filter that each of these services subscribes to, and a topic that it may publish to."""

_Check = Callable[[], Finding]


def check_mqtt(file: Path | None) -> list[Finding]:
    """Return one finding for each service and broker in the settings `file` and the environment."""
    with ThreadPoolExecutor(_THREADS) as threads:
        return list(threads.map(lambda check: check(), _list_checks(StackConfig(file))))


def _list_checks(configuration: StackConfig) -> Iterator[_Check]:
    file = configuration.file
    if configuration.is_set("bridge", "mqtt"):
        bridge = load_settings(BridgeSettings, "bridge", file=file)
        for url in parse_broker_urls(bridge.mqtt):
            yield functools.partial(_check_bridge, bridge, url)
    for section, (topic_filter, topic) in _TOPICS.items():
        if configuration.is_set(section, "mqtt"):
            settings = load_settings(import_settings_class(section), section, file=file)
            for url in parse_broker_urls(settings.mqtt):
                probe = functools.partial(
                    MqttProbe, url, f"edgewater-{section}", [topic_filter], identity=settings.identity
                )
                yield functools.partial(_check_access, f"[{section}]", url, probe, "3.1.1", topic)
    if file is not None and configuration.has_mappings:
        yield from _list_mapping_checks(file, configuration.get_value("mapping", "mqtt"))


def _list_mapping_checks(file: Path, default_urls: str) -> Iterator[_Check]:
    from stream_jobs.ingest.mappings.definition.config import load_mappings

    settings = load_settings(MappingSettings, "mapping", file=file)
    for mapping in load_mappings(file):
        urls = (mapping.mqtt or default_urls) if mapping.uses_mqtt else ""
        for url in parse_broker_urls(urls) if urls else ():
            probe = functools.partial(
                MqttProbe, url, mapping.consumer_name, list(mapping.topics), identity=settings.identity
            )
            yield functools.partial(_check_access, f"mapping {mapping.name}", url, probe, settings.mqtt_version, "")


def _check_bridge(settings: BridgeSettings, url: str) -> Finding:
    shard_ranges = split_shards(settings.mqtt_connection_filters_max)

    def create_probe(shards: frozenset[int], version: str) -> MqttProbe:
        return MqttProbe(
            url,
            f"edgewater-{settings.name}",
            max((list_topic_filters(shards, shard_range) for shard_range in shard_ranges), key=len),
            version=version,
            identity=settings.identity,
            subscribe_filters_max=settings.mqtt_subscribe_filters_max,
            limit_advice=FILTER_LIMIT_ADVICE,
        )

    is_grouped = settings.shards == GROUPED
    shards = frozenset(range(limits.SHARDS)) if is_grouped else parse_shards(settings.shards)
    probe = functools.partial(create_probe, shards)
    finding = _check_access("[bridge]", url, probe, settings.mqtt_version, ack_topic(_DEVICE))
    # The only bridge of a group uses three wildcard filters. As soon as a second one joins, it needs hundreds.
    may_grow = finding.status == "ok" and is_grouped and len(shard_ranges) == 1
    if may_grow and (problem := create_probe(shards - {0}, settings.mqtt_version).run()):
        return _describe_problem("warn", "[bridge] works alone, but with a second bridge", url, problem)
    return finding


def _check_access(service: str, url: str, create_probe: Callable[..., MqttProbe], version: str, topic: str) -> Finding:
    try:
        problem = create_probe(version=version).run(topic)
    except SettingsError as error:
        return Finding("mqtt", "FAIL", f"{service}: {error}")
    if not problem and topic and version != "5":
        # With MQTT 3.1.1, a broker may acknowledge a message that it does not allow. With MQTT 5, it has to say so.
        probe = create_probe(version="5")
        refusal = probe.run(topic)
        problem = refusal if probe.connects else ""
    if problem:
        return _describe_problem("FAIL", service, url, problem)
    actions = "connect, subscribe and publish" if topic else "connect and subscribe"
    return Finding("mqtt", "ok", f"{service} can {actions} at {parse_mqtt_url(url)}")


def _describe_problem(status: str, service: str, url: str, problem: str) -> Finding:
    cause, _, fix = problem.partition("; ")
    return Finding("mqtt", status, f"{service}: MQTT broker {parse_mqtt_url(url)} {cause}", fix)
