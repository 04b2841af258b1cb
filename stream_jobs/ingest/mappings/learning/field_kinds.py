"""Guess from its name and value what a field is: a measurement, an identifier, a time, or encoded data."""

import functools
import re
from typing import Any

from edgewater.errors import RejectError
from edgewater.protocol.reading_values import convert_message_text, to_reading_value
from edgewater.text.device_nouns import DEVICE_NOUNS
from stream_jobs.ingest.mappings.decoding.units import split_unit

from .samples import LeafPath

_WORD = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+|[0-9]+|[^\W\x00-\x7f]+")
_THING = f"{DEVICE_NOUNS}|dev"
_ID = "id|uid|uuid|guid|eui|mac|serial|serialnumber|sn|no|nr|number|addr|address|name|code|identifier|key"
_DEVICE_FIELDS = tuple(
    map(
        re.compile,
        (
            rf"(end)?({_THING})(info|ids)?(device|dev)?({_ID})",
            r"(dev)?eui|imei|(d|ble)?mac(addr|address|id)?|serial(number|no|nr|num)?|sn|vin|(source|core|chip|d)id",
            rf"{_THING}|host|hostname",
            rf"(sensor|module|probe|slave|unit)({_ID})",
        ),
    )
)
"""The names of fields that identify a device, by rank: the most reliable come first."""
NOUN_RANK = 2
"""The rank of a bare noun such as `device`, whose value may also be a model."""
PART_RANK = 3
"""The rank of a name such as `sensor_id`, which identifies a part of a device."""
_NETWORK = re.compile(
    r"gateway|^gw|^gmac$|^hub|^wifi$|^ap$|^router|^application|^tenant|profile|^parent|^session|^devaddr$|^fport$"
)
"""Names that describe how a message travels, and not where it is from."""
_HARDWARE_ID = re.compile(r"(?:[0-9a-f]{2}[:-]){5,7}[0-9a-f]{2}|(?:0x|eui-)?[0-9a-f]{12,16}", re.IGNORECASE)
_IDENTIFIER = re.compile(r"(.* )?(id|ids|uid|uuid|guid|eui|mac|imei|imsi|iccid|serial|sn|addr|address|passkey)")
_JOINED_IDENTIFIER = re.compile(
    rf"({_THING}|sensor|slave|unit|gateway|gw|app|serial|mac|tag|core|chip)({_ID})|[dg]mac"
    r"|(?!.*(?:hum|val|liqu|flu|gr|ac|sol|rap|hybr|pa|turb|ox|chlor|lip|vo|ssi?)id$)(?!mid|lid|pid)[a-z]+id"
)
_PART = re.compile(r"channel|chan|ch|phase|port|index|idx|slave|unit|register|reg|slot|line|zone|string|tariff|no|nr")
_SENDER = re.compile(r"device|dev|node|station|machine|asset|from|src|sender|origin")
"""Names whose integer is the number of a thing."""
_LABEL = re.compile(
    r"(.* )?(name|label|alias|tag|location|room|site|area|place|sensor|probe|source|src|axis|circuit|obis|path|topic)"
)
_SEQUENCE = re.compile(
    r".*seq(uence)?(no|nr|num|number|id)?|fcnt(up|down)?|mid|nonce|crc|checksum|.*token|eventno|(msg|message|packet|frame|uplink)"
    r"(id|no|nr|num|number|count|counter|cnt)|(event|request|trace|correlation|deduplication|transaction|record)ids?"
)
_ANNOTATION = re.compile(
    r"q|qc|quality(code)?|status(code)?|u|units?|uom|(data|value|message|msg)?type|.*version|.*revision|ver|fw|firmware|desc"
    r"|description|count|(offset)?(in)?nanos?(econds)?"
)
_STATE = re.compile(
    r"state|status|mode|action|event|alarm|alert|error|fault|warning|quality|condition|direction|dir|level|message|msg"
    r"|text|description|reason|result|trend|weather|summary|icon|version|firmware|uptime|downtime|rate|datr|codr|ip"
)
_VALUE = re.compile(r"v|val|reading|wert|.*value")
_RECEPTION = re.compile(r"rxinfo|txinfo|rxmetadata|gateways|gws|hotspots|lrrs|basestations|duplicates")
_RADIO = re.compile(
    r".*(rssi|snr|freq|frequency|spreadingfactor|bandwidth|airtime)|sf|dr|adr|toa|(payload)?size|ack|confirmed"
)
_PAYLOAD_KEY = re.compile(r".*(data|payload|raw|hex|base64|b64|bytes|frame|pdu|body|blob|telegram)")
_HEX = re.compile(r"(?:0x)?(?:[0-9a-f]{2}[ ]?)+", re.IGNORECASE)
_BASE64 = re.compile(r"(?:[A-Za-z0-9+/_-]{4})*(?:[A-Za-z0-9+/_-]{2}==|[A-Za-z0-9+/_-]{3}=)?")
_UNIT = re.compile(
    r"[°º]?[CFK]|[°º℃℉%‰].{0,3}|deg[CF]?|\*?[mkMGµuhcd]?(?:V|A|W|Wh|VA|VAh|[vV][aA][rR]h?|Ah|Hz|Pa|bar|g|m|l|L|s|J|B|N|Nm|S"
    r"|m[23²³]|Ohm|Ω)(?:/\w{1,3})?|ppm|ppb|lx|lux|rpm|dB[mA]?|psi|mph|kph|kn|in|inHg|mmHg|min|h|t|[Vv]olts?|seconds"
)


@functools.lru_cache(maxsize=4096)
def split_words(key: str) -> tuple[str, ...]:
    """Return the lower-case words of a name such as `devEUI` or `node-id`."""
    return tuple(word.lower() for word in _WORD.findall(key))


def last_key(path: LeafPath) -> str:
    return next((step for step in reversed(path) if isinstance(step, str)), "")


def _join_words(path: LeafPath, separator: str = "") -> str:
    return separator.join(split_words(last_key(path)))


def _can_name(value: Any) -> bool:
    return type(value) in (str, int)


def _is_about_network(path: LeafPath) -> bool:
    return any(_NETWORK.search("".join(split_words(str(step)))) for step in path)


def is_number(value: Any) -> bool:
    """Return True if the value is stored as a number."""
    try:
        reading = convert_message_text(value) if isinstance(value, str) else to_reading_value(value)
    except RejectError:
        return False
    return reading.number is not None


def find_unit(value: Any) -> str:
    """Return the unit of a text such as "21.5 C", or ""."""
    if not isinstance(value, str):
        return ""
    number, unit = split_unit(value)
    # "3A" and "5G" may be names, so a lone letter needs a space or a fraction before it.
    is_clear = len(unit) > 1 or not unit.isalpha() or " " in value.strip() or "." in number or unit in "VW"
    return unit if is_clear and _UNIT.fullmatch(unit) else ""


def is_hardware_id(value: Any) -> bool:
    """Return True for a MAC address or an EUI, which is unique everywhere."""
    return isinstance(value, str) and _HARDWARE_ID.fullmatch(value) is not None


def rank_device_field(path: LeafPath, value: Any) -> int | None:
    """Return how surely the field names a device, from 0 (surely) to 3 (a part of one), or None if it does not."""
    if not _can_name(value) or _is_about_network(path):
        return None

    name = _join_words(path)
    if re.match(r"(nsu?|[is])=|\S+#[is]=", str(value)):
        return None  # The NodeId of OPC UA names a variable.
    if name in ("id", "addr", "address", "uid") and is_hardware_id(value):
        return 1  # It is as reliable as a field that is called `mac`.

    for rank, pattern in enumerate(_DEVICE_FIELDS):
        if pattern.fullmatch(name) or pattern.fullmatch(_join_words(path[:-1]) + name):
            if rank == NOUN_RANK and is_number(value):
                return None  # A number in a field such as `meter` may be a measurement.
            return rank
    return None


def is_sequence_number(path: LeafPath, value: Any) -> bool:
    """Return True if the field numbers or identifies the message itself."""
    name = _join_words(path)
    return _can_name(value) and (_SEQUENCE.fullmatch(name) is not None or (name == "version" and type(value) is int))


def is_origin_time(path: LeafPath, value: Any) -> bool:
    """Return True for EdgeX's `origin`, in ms or ns. A shorter number in such a field identifies the sender."""
    return _join_words(path) == "origin" and len(str(value)) >= 13 and str(value).isdecimal()


def is_identifier(path: LeafPath, value: Any) -> bool:
    """Return True if the field identifies something, so that its value is not a quantity."""
    if not _can_name(value) or is_origin_time(path, value):
        return False
    name = _join_words(path)
    return bool(
        _IDENTIFIER.fullmatch(_join_words(path, " "))
        or _JOINED_IDENTIFIER.fullmatch(name)
        or (is_number(value) and (_PART.fullmatch(name) or name == "fport"))
        or (type(value) is int and _SENDER.fullmatch(name))
    )


def is_label(path: LeafPath, value: Any) -> bool:
    """Return True if the field may say which thing the values beside it belong to."""
    if not _can_name(value) or is_sequence_number(path, value) or is_reception(path):
        return False
    if _is_about_network(path):
        return False
    if is_identifier(path, value) or rank_device_field(path, value) is not None:
        return True
    return not is_number(value) and bool(_PART.fullmatch(_join_words(path)) or _LABEL.fullmatch(_join_words(path, " ")))


def is_state(path: LeafPath) -> bool:
    """Return True if the name suggests text that changes while the thing stays the same."""
    return any(_STATE.fullmatch(word) for word in split_words(last_key(path)))


def is_value_field(path: LeafPath) -> bool:
    """Return True for a name such as `value`, which does not say what is measured."""
    return _VALUE.fullmatch(_join_words(path)) is not None


def is_payload_field(path: LeafPath) -> bool:
    return _PAYLOAD_KEY.fullmatch(_join_words(path)) is not None


def is_annotation(path: LeafPath) -> bool:
    """Return True for a unit, a quality, a data type or a similar remark about a value."""
    return _ANNOTATION.fullmatch(_join_words(path)) is not None


def is_bad_quality(path: LeafPath, value: Any) -> bool:
    """Return True if the field says that the value beside it is not valid."""
    name = _join_words(path)
    if isinstance(value, str) and is_annotation(path):
        return value.lower().startswith(("bad", "uncertain", "invalid"))
    if name in ("q", "quality"):
        return not value
    # In OPC UA, the two highest bits of a status code mean "uncertain" and "bad".
    return name == "statuscode" and type(value) is int and value >= 1 << 30


def is_reception(path: LeafPath) -> bool:
    """Return True if the field is in the details of how LoRaWAN gateways received a message."""
    return any(_RECEPTION.fullmatch("".join(split_words(step))) for step in path if isinstance(step, str))


def is_radio_detail(path: LeafPath) -> bool:
    return is_reception(path) or _RADIO.fullmatch(_join_words(path)) is not None


def is_measurement(path: LeafPath, value: Any) -> bool:
    """Return True if the field is likely a measured value, unless it is a time."""
    if is_sequence_number(path, value) or is_identifier(path, value) or is_reception(path):
        return False
    if is_annotation(path):
        # A meter's U and Q are voltage and reactive power, not a unit and a quality.
        name = _join_words(path)
        return (name in ("u", "count") and is_number(value)) or (name == "q" and type(value) is float)
    return is_value_field(path) or ((is_number(value) or bool(find_unit(value))) and not is_encoded(path, value))


def is_encoded(path: LeafPath, value: Any) -> bool:
    """Return True for bytes, and for text that looks like bytes in hexadecimal or base64."""
    if not isinstance(value, str):
        return isinstance(value, bytes)

    is_payload = is_payload_field(path)
    if value.isdecimal():
        is_padded = value.startswith("0") and len(value) >= (4 if is_payload else 8)
        return len(value) % 2 == 0 and (is_padded or len(value) >= (10 if is_payload else 20))

    if _HEX.fullmatch(value):
        has_letter = re.search("[a-fx]", value, re.IGNORECASE) is not None
        return has_letter and len(value) >= (4 if is_payload else 8)

    if not _BASE64.fullmatch(value) or is_number(value):
        return False
    if re.search("frm|raw|base64|b64", _join_words(path)) and is_payload:
        return True

    # Words in camel case change from lower to upper case too, but rarely have two capitals or a digit in between.
    changes = len(re.findall(r"[a-z][A-Z0-9+/]|[A-Z0-9][A-Z+/]|[0-9][a-z]", value))
    is_mixed = not value.islower() and (not value.isupper() or "AA" in value) and changes * 4 >= len(value)
    return value.endswith("=") or (is_mixed and (is_payload or (len(value) >= 16 and not {"-", "_"} & {*value})))
