"""Recognize the messages in which a broker or a gateway says whether a device is online. No I/O."""

import functools
from collections.abc import Callable, Sequence
from typing import Any

from edgewater.errors import DecodeError
from stream_jobs.ingest.mappings.decoders.batches import read_decoded
from stream_jobs.ingest.mappings.decoders.names import is_decoder
from stream_jobs.ingest.mappings.decoding.payloads import parse_payload

type Parser = Callable[[bytes], Any]

AVAILABILITY_PAYLOADS = frozenset((b"online", b"offline", b"Online", b"Offline", b"ONLINE", b"OFFLINE"))
_TOPIC_ENDS = ("/availability", "/LWT", "/lwt", "/will", "/online")
STATE_TOPIC_ENDS = (*_TOPIC_ENDS, "/status")
"""The topics that may say whether a device is online, apart from those of Sparkplug."""
BRIDGE_EVENT_TOPIC_END = "/bridge/event"
BRIDGE_STATE_TOPIC_END = "/bridge/state"
_PAYLOAD_BYTES_MAX = 4096
_STATE_FIELDS = ("state", "status", "online", "availability", "value")
_WORDS = {"online": True, "offline": False}
_WORDS_AND_FLAGS = {**_WORDS, "true": True, "false": False, "1": True, "0": False, "1.0": True, "0.0": False}


def choose_state_parser(payload_format: str) -> Parser:
    """Return what reads the state in a mapping's payload: the result that its decoder has given, or else JSON."""
    if is_decoder(payload_format):
        return functools.partial(read_decoded, payload_format)
    return parse_payload


def is_availability_topic(topic: str) -> bool:
    return topic.endswith(_TOPIC_ENDS) or "DEATH/" in topic  # Sparkplug has NDEATH and DDEATH.


def may_have_availability_topic(topics: Sequence[str], *, includes_status: bool) -> bool:
    """Return False if no topic is one of availability, or with `includes_status` has one of STATE_TOPIC_ENDS."""
    text = "\n".join([*topics, ""])
    ends = STATE_TOPIC_ENDS if includes_status else _TOPIC_ENDS
    return "DEATH/" in text or any(f"{end}\n" in text for end in ends)


def read_announced_name(payload: bytes, parse: Parser = parse_payload) -> str | None:
    """Return the name of the device that has booted, if this event of Zigbee2MQTT announces one."""
    if len(payload) > _PAYLOAD_BYTES_MAX:
        return None
    try:
        event = parse(payload)
    except DecodeError:
        return None

    match event:
        case {"type": "device_announce", "data": {"friendly_name": str(name)}}:
            return name
    return None


def read_bridge_state(payload: bytes, parse: Parser = parse_payload) -> bool | None:
    """Return whether Zigbee2MQTT reports itself as online. Its payloads are those of a device's availability."""
    return read_online_state("/availability", payload, parse)


def read_online_state(topic: str, payload: bytes, parse: Parser = parse_payload) -> bool | None:
    """Return whether the message reports its device as online, or None if it is no such report."""
    if "DEATH/" in topic and ("/NDEATH/" in topic or "/DDEATH/" in topic):
        return False
    if not topic.endswith(STATE_TOPIC_ENDS) or len(payload) > _PAYLOAD_BYTES_MAX:
        return None

    states = _WORDS if topic.endswith("/status") else _WORDS_AND_FLAGS  # A status of 0 often means that all is well.
    try:
        value = parse(payload)
    except DecodeError:
        return None  # The mapping has a binary format.
    if isinstance(value, dict):
        value = next((value[name] for name in _STATE_FIELDS if name in value), None)
    return states.get(str(value).strip().lower())
