"""Draft one mapping for each recognized system. It covers switchings and availability, and reads each value once."""

import functools
from collections.abc import Iterable, Sequence

from stream_jobs.ingest.mappings.definition.presets import PRESETS
from stream_jobs.ingest.mappings.definition.source_config import FILTERS_MAX
from stream_jobs.ingest.mappings.definition.topic_patterns import find_common_filter, topic_matches

from .drafts import Draft
from .samples import Finding, Keys, SampledMessage, list_some, parse_sample
from .sorted_topics import SortedTopics, System
from .statestream import make_statestream_keys
from .tables import parse_table
from .tracing import decode_samples

_REBIRTH_NOTE = (
    "the mapping may publish a Rebirth command to a node whose aliases it does not know; "
    "with `rebirth = false`, such messages are dead letters until the node's next birth"
)
_KEEP_ALIVE_NOTE = "the mapping may publish to R/PORTAL/keepalive, without which a GX device stops after a minute"
_STATESTREAM_NOTE = (
    "this is Home Assistant's Statestream; if other mappings read some of its devices directly, "
    "exclude their entities there or in `ignore_topics`"
)
_SHELLY_STATUS_TOPICS = ("+/status/+", "+/online")
"""The topics for Shelly devices whose RPC notifications are off. Both sources have the same values."""
_FULL_DEVICES = {"owntracks": "{1:}", "sparkplug": "{1}-{3:}", "victron": "{1:4}"}
"""The names that include the user, node or portal, and so do not depend on which sender is heard first."""


def draft_statestream(base: str, topics: SortedTopics) -> Draft:
    members = topics.statestreams[base]
    keys = make_statestream_keys(base, is_alone=len(topics.statestreams) == 1)
    others = topics.payloads.keys() - members
    keys["ignore_topics"] = sorted(topic for topic in others if topic_matches(keys["topic"], topic))

    samples = [sample for topic in members for sample in topics.parse_samples(topic, "json")]
    return Draft([keys], samples, [[Finding("assumed", _STATESTREAM_NOTE)]], has_certain_device=True)


def draft_system(system: System, topics: SortedTopics, messages: Sequence[SampledMessage], now_us: int) -> Draft:
    """Return the system's mapping, and mark those of its topics as skipped that the mapping does not read."""
    keys = _choose_keys(system, topics)
    mapping = parse_table(keys)

    members = set()
    foreign = []
    own = {*system.filters, *system.companions}
    for topic in topics.payloads:
        is_read = mapping.rule_for(topic) is not None
        if is_read and topic not in system.filters and (topic in own or topic in topics.skipped):
            rows, errors = decode_samples(mapping, topics.parse_samples(topic, system.format), now_us)
            is_read = any(rows) or (topic in own and bool(errors))

        if topic not in own:
            if is_read:
                foreign.append(topic)
        elif is_read:
            members.add(topic)
        elif topic in system.filters:
            topics.skip(topic, f"it repeats what {system.preset} publishes on other topics", is_doubt=False)
        else:
            topics.skip(topic, f"the preset {system.preset} takes nothing from it", is_doubt=False)
    keys["ignore_topics"] += _list_exclusions(foreign, topics)

    findings = []
    if "keep_alive" in keys:
        findings.append(Finding("assumed", _KEEP_ALIVE_NOTE))
    if system.format == "sparkplug":
        findings.append(Finding("assumed", _REBIRTH_NOTE))
    if system.preset == "tasmota":
        findings += _check_tasmota_results(system, topics)
    if availability := [topic for topic in foreign if topic.endswith(("/online", "/status"))]:
        text = (
            f"the senders of {list_some(availability)} are not {system.preset} devices; "
            "if one is, remove it from `ignore_topics`, and delete the mapping that reads it instead"
        )
        findings.append(Finding("assumed", text))

    samples = [parse_sample(message, system.format) for message in messages if message.topic in members]
    return Draft([keys], samples, [findings])


def _choose_keys(system: System, topics: SortedTopics) -> Keys:
    filters, ignored = _select_topics(system, topics)
    filters = _merge_filters(filters)
    keys: Keys = {"preset": system.preset}
    if filters != [*PRESETS[system.preset].topics]:
        keys["topic"] = filters if len(filters) > 1 else filters[0]
    if device := _choose_full_device(system):
        keys["device"] = device
    keys["ignore_topics"] = ignored

    if system.format != "json":
        keys["format"] = system.format
    if system.preset == "victron":
        keys["keep_alive"] = sorted({topic.split("/")[1] for topic in system.filters})
    return keys


def _choose_full_device(system: System) -> str | None:
    """Return the template for the senders' full names, or None if the preset's names are full already."""
    if system.preset == "tasmota" and any(topic.count("/") > 2 for topic in system.filters):
        return "{1:-1}"
    if system.preset == "esphome" and {*system.filters.values()} != {PRESETS["esphome"].topic}:
        return "{:-3}"
    return _FULL_DEVICES.get(system.preset)


def _select_topics(system: System, topics: SortedTopics) -> tuple[list[str], list[str]]:
    """Return the filters, also for kinds of messages that were not sampled, and the patterns that repeat values."""
    if system.preset == "shelly":
        return _select_shelly_topics(system)

    default = PRESETS[system.preset].topic
    filters: list[str] = []
    for topic, topic_filter in system.filters.items():
        if system.preset == "tasmota":
            filters += PRESETS["tasmota"].topics
        elif system.preset == "esphome":
            prefix = topic_filter.removesuffix(default)
            filters += [prefix + usual for usual in PRESETS["esphome"].topics]
        elif topic_filter == topic and topic_matches(default, topic):
            filters.append(default)  # Only the payload was recognized, but it is on the system's usual topics.
        else:
            filters.append(topic_filter)

    repeats = _list_zigbee_attributes(system, topics) if system.preset == "zigbee2mqtt" else []
    return filters, repeats


def _select_shelly_topics(system: System) -> tuple[list[str], list[str]]:
    """Choose one of each device's two sources: that of most devices, unless it has used only the other one."""
    notifying: set[str] = set()
    reporting: set[str] = set()
    prefixes = set()
    for topic in system.filters:
        if topic.endswith("/online"):
            device = topic.removesuffix("/online")
        else:
            device = topic.rsplit("/", 2)[0]
            senders = notifying if topic.endswith("/events/rpc") else reporting
            senders.add(device)
        prefixes.add(device[: device.rfind("/") + 1])

    # Wildcards admit further groups of devices, but those of different depths would overlap.
    depths = {prefix.count("/") for prefix in prefixes}
    if len(depths) == 1:
        prefixes = {"+/" * depths.pop()}

    if len(reporting) > len(notifying):
        usual_filters: Sequence[str] = _SHELLY_STATUS_TOPICS
        usual_source, other_source = "status/+", "events/rpc"
        exceptions = sorted(notifying - reporting)
    else:
        usual_filters = PRESETS["shelly"].topics
        usual_source, other_source = "events/rpc", "status/+"
        exceptions = sorted(reporting - notifying)

    filters = [prefix + topic_filter for prefix in sorted(prefixes) for topic_filter in usual_filters]
    filters = _merge_filters(filters + [f"{device}/{other_source}" for device in exceptions])
    ignored = [f"{device}/{usual_source}" for device in exceptions]

    # Merged filters may include the other source of more devices than the exceptions.
    usual_devices = (notifying | reporting).difference(exceptions)
    if not exceptions:
        usual_devices = {f"{prefix}+" for prefix in prefixes}
    for device in sorted(usual_devices):
        repetitions = f"{device}/{other_source}"
        if any(find_common_filter(topic_filter, repetitions) for topic_filter in filters):
            ignored.append(repetitions)
    return filters, ignored


def _list_zigbee_attributes(system: System, topics: SortedTopics) -> list[str]:
    """Return patterns for the topics on which Zigbee2MQTT repeats single fields, as it does for `action`."""
    patterns = set()
    for topic in system.filters:
        device, _, field = topic.rpartition("/")
        is_plain = not any(payload.startswith(b"{") for payload in topics.payloads[topic])
        if device in system.filters and is_plain and field != "availability":
            patterns.add(f"{topic.partition('/')[0]}/+/#/{field}")
    return sorted(patterns)


def _check_tasmota_results(system: System, topics: SortedTopics) -> list[Finding]:
    """Warn of devices whose switchings are only in RESULT, which the mapping ignores."""
    switching = {topic.rpartition("/")[0] for topic in system.filters if topic.rpartition("/")[2].startswith("POWER")}
    affected = []
    for topic in system.filters:
        device, _, kind = topic.rpartition("/")
        is_switching = any(payload.startswith(b'{"POWER') for payload in topics.payloads[topic])
        if kind == "RESULT" and is_switching and device not in switching:
            affected.append(topic)

    if not affected:
        return []
    text = f"the switchings in {list_some(affected)} are ignored, and no POWER topic has repeated them"
    return [Finding("warning", f"{text}; `SetOption59 1` makes the device send them as STATE too")]


def _list_exclusions(foreign: Iterable[str], topics: SortedTopics) -> list[str]:
    """Return `ignore_topics` for other senders' topics. A Statestream's pattern also covers its future entities."""
    patterns: dict[str, str] = {}
    for base, members in topics.statestreams.items():
        patterns |= dict.fromkeys(members, f"{base}/+/+/state")
    return [*dict.fromkeys(patterns.get(topic, topic) for topic in foreign)]


def _merge_filters(filters: Iterable[str]) -> list[str]:
    """Return at most FILTERS_MAX filters that cover all of `filters` and do not overlap."""
    merged: list[str] = []
    for topic_filter in dict.fromkeys(filters):
        wide = topic_filter
        while overlapping := [other for other in merged if find_common_filter(wide, other)]:
            merged = [other for other in merged if other not in overlapping]
            wide = functools.reduce(_cover_filters, overlapping, wide)
        merged.append(wide)

        if len(merged) > FILTERS_MAX:
            merged = _merge_filters([*merged[:-2], _cover_filters(*merged[-2:])])
    return merged


def _cover_filters(first: str, second: str) -> str:
    """Return the narrowest filter that matches the topics of both."""
    levels: list[str] = []
    for left, right in zip(first.split("/"), second.split("/"), strict=False):
        if "#" in (left, right):
            return "/".join([*levels, "#"])
        levels.append(left if left == right else "+")

    if first.count("/") != second.count("/"):
        levels.append("#")
    return "/".join(levels)
