"""Built-in mappings for common systems: Zigbee2MQTT, Tasmota, Shelly, Victron, LoRaWAN servers, SenML and others.

A mapping is a set of rules that turns third-party messages into rows.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from edgewater.errors import RejectError
from stream_jobs.ingest.mappings.vendors import lorawan, shelly_buttons, vendor_formats
from stream_jobs.ingest.mappings.vendors.senml import unpack_senml
from stream_jobs.ingest.mappings.vendors.vendor_records import RECORD_NAME

from .rules import AddedTopics, MappingRule, Unpack
from .sender_identities import Identify, identify_by_levels, identify_sparkplug, identify_tasmota, identify_zwave
from .topic_patterns import NameTemplate


@dataclass(frozen=True, slots=True)
class Preset:
    """A built-in mapping. `rules(device)` builds its rules from the user's device template, or "" for the default."""

    help: str
    topic: str
    device: str
    rules: Callable[[str], tuple[MappingRule, ...]]
    ignore_topics: tuple[str, ...] = ()
    has_webhook: bool = False
    """Whether the payload alone names the device, so that a request may have any path."""
    ignores_bare_times: bool = False
    """Whether its senders publish at once, and their times without an offset may be in any zone."""
    added_topics: AddedTopics | None = None
    ends_offline: tuple[str, ...] = ()

    @property
    def topics(self) -> tuple[str, ...]:
        """The main filter, `topic`, and the added ones."""
        return (self.topic, *(self.added_topics.filters if self.added_topics else ()))


_SWITCH_VALUES = {"ON": 1.0, "OFF": 0.0}
_AVAILABILITY_VALUES = {"online": 1.0, "offline": 0.0, "Online": 1.0, "Offline": 0.0}


def _zigbee2mqtt_rules(device: str) -> tuple[MappingRule, ...]:
    return (
        # Version 2 sends {"state":"online"}, and earlier ones the bare word. `availability` is not part of the device
        # name.
        MappingRule(
            topic="+/+/#/availability",
            device=NameTemplate((device or "{1:}").replace(":}", ":-1}")),
            values=_AVAILABILITY_VALUES,
            names={"state": "availability"},
        ),
        MappingRule(
            topic="#",
            device=NameTemplate(device or "{1:}"),
            time="last_seen",
            ignore=("update", "update_available", "device", "elapsed"),
            values={**_SWITCH_VALUES, "LOCK": 1.0, "UNLOCK": 0.0, "OPEN": 1.0, "CLOSE": 0.0},
        ),
    )


_TASMOTA_SWITCH_TOPICS = (
    "POWER",
    *(f"POWER{number}" for number in range(1, 33)),
    *(f"{what}_{limit}" for what in ("POWER", "VOLTAGE", "CURRENT") for limit in ("LOW", "HIGH")),
)
"""The last levels of the topics whose payload is ON or OFF."""

_TASMOTA_INFO_TOPICS = (
    *(f"#/INFO{number}" for number in range(1, 4)),
    "#/STATUS",
    *(f"#/STATUS{number}" for number in range(14)),
)
"""The messages at a start and the answers to `Status`. They are routine, so they must not be reported as unread."""


def _tasmota_rules(device: str) -> tuple[MappingRule, ...]:
    # The second-to-last level is the device, whatever groups precede it. Two groups may have devices of the same name.
    name = NameTemplate(device or "{-2}")
    identity = None if device else identify_tasmota
    return (
        MappingRule(topic="+/+/#/LWT", device=name, identity=identity, values=_AVAILABILITY_VALUES),
        *(
            MappingRule(topic=f"+/+/#/{kind}", device=name, identity=identity, time="Time", ignore=("Time",))
            for kind in ("SENSOR", "STATE", "RESULT", *_TASMOTA_SWITCH_TOPICS)
        ),
    )


def _number_rules(device: str) -> tuple[MappingRule, ...]:
    name = NameTemplate(device or "{1}")
    return (MappingRule(topic="#", device=name, values=_SWITCH_VALUES, selects_plain_values=True),)


def _availability_rules(
    topic: str, device: NameTemplate, added_levels: int, identity: Identify | None = None
) -> tuple[MappingRule, ...]:
    """Return the rule for an availability topic, unless `device` needs something that only other messages have."""
    if device.fields:
        return ()
    try:
        name = device.shift_end(added_levels)
    except RejectError:
        return ()

    unpack = vendor_formats.unpack_availability
    return (
        MappingRule(
            topic=topic,
            device=name,
            identity=identity,
            reading=RECORD_NAME,
            value="value",
            unpack=unpack,
            values=_AVAILABILITY_VALUES,
        ),
    )


def _shelly_rules(device: str) -> tuple[MappingRule, ...]:
    name = NameTemplate(device or "{:-2}")
    return (
        MappingRule(
            topic="#/events/rpc",
            device=name,
            items="params",
            time="ts",
            adds=shelly_buttons.list_gen2_presses,
            adds_from="events",
        ),
        _rules_with_unpacker("#/status/+", vendor_formats.unpack_shelly_status)(device)[0],
        *_availability_rules("+/#/online", name, -1),
    )


def _shelly1_rules(device: str) -> tuple[MappingRule, ...]:
    values = MappingRule(
        topic="+/+/#", device=NameTemplate(device or "{1}"), reading=NameTemplate("{2:}"), selects_plain_values=True
    )
    buttons = replace(values, topic="+/+/#/input_event/+", adds=shelly_buttons.list_gen1_presses)
    return (buttons, values)


ESPHOME_COMPONENTS = (
    "sensor",
    "binary_sensor",
    "text_sensor",
    "switch",
    "light",
    "fan",
    "cover",
    "climate",
    "number",
    "select",
    "lock",
    "valve",
    "button",
    "event",
)


def _esphome_rules(device: str) -> tuple[MappingRule, ...]:
    name = NameTemplate(device or "{-4}")
    identity = None if device else identify_by_levels(0, -3)
    states = tuple(
        MappingRule(
            topic=f"+/#/{kind}/+/state",
            device=name,
            identity=identity,
            reading=NameTemplate("{-2}"),
            selects_plain_values=True,
        )
        for kind in ESPHOME_COMPONENTS
    )

    attributes = tuple(
        MappingRule(
            topic=f"+/#/{kind}/+/+/state",
            device=name.shift_end(1),
            identity=None if device else identify_by_levels(0, -4),
            reading=NameTemplate("{-3}.{-2}"),
            selects_plain_values=True,
        )
        for kind in ("climate", "cover", "fan", "valve")
    )

    availability = _availability_rules("+/#/status", name, -2, identity=None if device else identify_by_levels(0, -1))
    return (*states, *attributes, *availability)


def _rules_with_unpacker(
    topic: str, unpack: Unpack, ignore: tuple[str, ...] = (), *, identity: Identify | None = None
) -> Callable[[str], tuple[MappingRule, ...]]:
    """Return a rule factory for a format that is parsed by the function `unpack`."""

    def rules(device: str) -> tuple[MappingRule, ...]:
        return (
            MappingRule(
                topic=topic,
                device=NameTemplate(device or "{field:device}"),
                identity=None if device else identity,
                reading=RECORD_NAME,
                value="value",
                time="time",
                unpack=unpack,
                ignore=ignore,
            ),
        )

    return rules


def _single_rule(
    topic: str, device: str, *, identity: Identify | None = None, **rule_options: Any
) -> Callable[[str], tuple[MappingRule, ...]]:
    """Return a factory for one rule. `identity` distinguishes devices that get the same name from `device`."""

    def rules(user_device: str) -> tuple[MappingRule, ...]:
        name = NameTemplate(user_device or device)
        return (MappingRule(topic=topic, device=name, identity=None if user_device else identity, **rule_options),)

    return rules


_DESCRIPTIVE_FIELDS = (
    "id",
    "name",
    "mac",
    "brand",
    "model",
    "model_id",
    "mfr",
    "type",
    "unit",
    "addr",
    "res",
    "servicedata",
    "servicedatauuid",
    "manufacturerdata",
)

PRESETS = {
    "number": Preset(
        "sensors/DEVICE/NAME with a plain number, true, false, ON or OFF", "sensors/+/+", "{1}", _number_rules
    ),
    "tasmota": Preset(
        "tele/DEVICE/SENSOR, STATE and LWT, and stat/DEVICE/POWER of Tasmota",
        "tele/#",
        "{-2}",
        _tasmota_rules,
        _TASMOTA_INFO_TOPICS,
        ignores_bare_times=True,
        added_topics=AddedTopics(
            filters=("stat/#",),
            to_main_topic=lambda topic: "/".join(["tele", *topic.split("/")[1:-1], "STATE"]),
            repeating_level="RESULT",
        ),
        ends_offline=("ENERGY.Power*",),
    ),
    "zigbee2mqtt": Preset(
        "zigbee2mqtt/FRIENDLY_NAME (with slashes too) and its availability",
        "zigbee2mqtt/#",
        "{1:}",
        _zigbee2mqtt_rules,
        ("+/bridge/#", "#/set", "#/set/+", "#/get", "#/get/+"),
        ends_offline=("power",),
    ),
    "shelly": Preset(
        "DEVICE/events/rpc, status/... and online of Shelly Gen2 and later",
        "+/events/rpc",
        "{:-2}",
        _shelly_rules,
        added_topics=AddedTopics(
            filters=("+/online",), to_main_topic=lambda topic: f"{topic.partition('/')[0]}/events/rpc"
        ),
        ends_offline=("*power",),
    ),
    "shelly1": Preset(
        "shellies/DEVICE/... of Shelly's first generation",
        "shellies/#",
        "{1}",
        _shelly1_rules,
        ("+/announce", "+/command", "+/+/info", "+/+/announce", "#/command"),
        ends_offline=("*power",),
    ),
    "esphome": Preset(
        "DEVICE/sensor/NAME/state, other components and DEVICE/status of ESPHome",
        "+/+/+/state",
        "{-4}",
        _esphome_rules,
        ("homeassistant/status",),
        added_topics=AddedTopics(
            filters=("+/+/+/+/state", "+/status"),
            to_main_topic=lambda topic: f"{topic.partition('/')[0]}/sensor/+/state",
        ),
        ends_offline=("*power",),
    ),
    "victron": Preset(
        "N/PORTAL/battery/0/Soc and others of Victron's Venus OS",
        "N/#",
        "{2:4}",
        _single_rule(
            "+/+/+/+/+/#", "{2:4}", identity=identify_by_levels(1, 4), reading=NameTemplate("{4:}"), value="value"
        ),
        ends_offline=("*Power",),
    ),
    "openmqttgateway": Preset(
        "home/GATEWAY/BTtoMQTT/DEVICE and others of OpenMQTTGateway and Theengs Gateway",
        "home/#",
        "the last level",
        _rules_with_unpacker("#", vendor_formats.unpack_openmqttgateway, _DESCRIPTIVE_FIELDS),
    ),
    "senml": Preset("SenML as JSON (RFC 8428)", "senml/#", "the base name", _rules_with_unpacker("#", unpack_senml)),
    "sparkplug": Preset(
        "spBv1.0/GROUP/DDATA/NODE/DEVICE with JSON, or with protobuf if format is sparkplug",
        "spBv1.0/#",
        "{-1}",
        _single_rule(
            "+/+/+/+/#",
            "{-1}",
            identity=identify_sparkplug,
            items="metrics",
            reading=NameTemplate("{field:name}"),
            value="value",
            time="timestamp",
        ),
    ),
    "telegraf": Preset(
        "Telegraf's metrics as JSON",
        "telegraf/#",
        "the tag host",
        _rules_with_unpacker("#", vendor_formats.unpack_telegraf),
    ),
    "thingsboard": Preset(
        "v1/devices/me/telemetry and v1/gateway/telemetry of ThingsBoard",
        "v1/#",
        "{2}, or the gateway's name",
        _rules_with_unpacker("#", vendor_formats.unpack_thingsboard),
    ),
    "things-network": Preset(
        "v3/APPLICATION/devices/DEVICE/up of The Things Stack, or its webhook",
        "v3/#",
        "{3}",
        _rules_with_unpacker("+/+/devices/+/up", lorawan.unpack_things_network),
        has_webhook=True,
    ),
    "chirpstack": Preset(
        "application/ID/device/EUI/event/... of ChirpStack, or its webhook",
        "application/#",
        "{3}",
        _rules_with_unpacker("+/+/device/+/event/+", lorawan.unpack_chirpstack),
        has_webhook=True,
    ),
    "ruuvi": Preset(
        "ruuvi/GATEWAY/TAG of Ruuvi Gateway",
        "ruuvi/#",
        "{2}",
        _single_rule("+/+/+", "{2}", time="ts", ignore=("gw_mac", "gwts", "data", "coords", "aoa")),
    ),
    "homie": Preset(
        "homie/DEVICE/NODE/PROPERTY by the Homie convention",
        "homie/#",
        "{1}",
        _rules_with_unpacker("#", vendor_formats.unpack_homie),
    ),
    "neuron": Preset(
        "tags of EMQX Neuron", "/neuron/#", "the node", _rules_with_unpacker("#", vendor_formats.unpack_neuron)
    ),
    "cloudevents": Preset(
        "CloudEvents as JSON",
        "cloudevents/#",
        "the source",
        _rules_with_unpacker("#", vendor_formats.unpack_cloudevents),
    ),
    "meshtastic": Preset(
        "msh/REGION/2/json/... of Meshtastic",
        "msh/#",
        "the sender",
        _rules_with_unpacker("#", vendor_formats.unpack_meshtastic, ("time",)),
    ),
    "rtl_433": Preset(
        "rtl_433/HOST/events",
        "rtl_433/#",
        "model and id",
        _rules_with_unpacker("+/+/events", vendor_formats.unpack_rtl_433, ("time", "model", "id", "mic", "mod")),
        ignores_bare_times=True,
    ),
    "zwave": Preset(
        "zwave/NODE/CLASS/endpoint_0/... of Z-Wave JS UI",
        "zwave/#",
        "the node",
        _rules_with_unpacker("#", vendor_formats.unpack_zwave, identity=identify_zwave),
    ),
    "owntracks": Preset(
        "owntracks/USER/DEVICE of OwnTracks",
        "owntracks/+/+",
        "{2}",
        _single_rule(
            "+/+/+",
            "{2}",
            identity=identify_by_levels(1),
            time="tst",
            ignore=("_type", "t", "tid", "_id", "topic"),
            skips=vendor_formats.is_owntracks_waypoint,
        ),
    ),
}
