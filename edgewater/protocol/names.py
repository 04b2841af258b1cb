"""Validate device, stream and function names, and create and interpret epoch ids.

A name is validated where it enters the system (settings, function file, wire header), so later code can trust it.

A child is a device behind a gateway. Its full name is `gw1~meter-7`, of which only the server writes the first part.
The separator is illegal in the name of an enrolled device, so a gateway cannot write as anything but its own children.

A Kafka key that is no valid name is escaped reversibly, so `a@b` is the device `k--a_40b`.
"""

from __future__ import annotations

import re

from edgewater import limits
from edgewater.errors import RejectError, quote_value

CHILD_SEPARATOR = "~"
KEY_PREFIX = "k--"
"""The start of a device that stands for an escaped Kafka key."""

_PUNYCODE_PREFIX = "xn--"
_DEVICE = re.compile(rf"[A-Za-z0-9_.-]{{1,{limits.DEVICE_ID_CHARACTERS_MAX}}}\Z")
_NOT_IN_A_DEVICE = re.compile(r"[^A-Za-z0-9_.-]")
_ASCII_NOT_IN_A_DEVICE = re.compile(r"[\x00-\x2c/\x3a-@\x5b-^`\x7b-\x7f]")
_OTHER_SCRIPT = re.compile("[^\x00-\u024f\u2000-\u20cf]")
"""Matches characters that are neither Latin letters nor punctuation."""
_ESCAPED_IN_A_KEY = re.compile(rb"[^A-Za-z0-9.-]")
_OWN_DEVICES = re.compile(rf"(?:(?!{KEY_PREFIX}|\.\.?/)[A-Za-z0-9_.-]{{1,{limits.DEVICE_ID_CHARACTERS_MAX}}}/)*")
_KEY_ESCAPE = re.compile(rb"_([0-9a-f]{2})")
_KEY_DIGEST_CHARACTERS = 32
_STREAM = re.compile(rf"[A-Za-z_][A-Za-z0-9_]{{0,{limits.STREAM_NAME_CHARACTERS_MAX - 1}}}\Z")
_FUNCTION = re.compile(rf"[A-Za-z0-9_.-]{{1,{limits.FUNCTION_NAME_CHARACTERS_MAX}}}\Z")

_EPOCH_ZERO_S = 1_577_836_800
"""2020-01-01 UTC. The upper 31 bits of an epoch id count seconds from this time (until 2088); the lower 32 are random.

The id has 63 bits because the tables have no unsigned 64-bit type.
"""
EPOCH_MAX = (1 << 63) - 1


def _is_device_name(name: str) -> bool:
    return _DEVICE.match(name) is not None and name not in (".", "..")


def check_device(name: str) -> str:
    """Return `name` if it is valid for a device that connects by itself. Otherwise raise RejectError."""
    if _is_device_name(name):
        return name

    gateway, _, child = name.partition(CHILD_SEPARATOR)
    if _is_device_name(gateway) and _is_device_name(child):
        raise RejectError(
            f"device name {quote_value(name)} is not allowed here: with {CHILD_SEPARATOR!r} it names a child of the "
            f"gateway {gateway}, and a child has no connection, certificate or functions of its own; use {gateway}, "
            f"or a name without {CHILD_SEPARATOR!r}"
        )
    raise RejectError(
        f"device name {quote_value(name)} is not allowed; use 1 to {limits.DEVICE_ID_CHARACTERS_MAX} "
        f"letters, digits, '_', '.', '-'{_name_wrong_character(name)}"
    )


def _name_wrong_character(name: str) -> str:
    """Return the end of a refusal, which names the first character that a device cannot have, if there is one."""
    wrong = _NOT_IN_A_DEVICE.search(name)
    if wrong is None:
        return ""
    if wrong[0].isalpha():
        return f", but not {quote_value(wrong[0])}: only the letters a to z and A to Z"
    return ", but no space" if wrong[0] == " " else f", but not {quote_value(wrong[0])}"


def check_child(name: str) -> str:
    """Return `name` if it is a valid short name of a child, such as `meter-7`. Otherwise raise RejectError."""
    if not _is_device_name(name):
        raise RejectError(
            f"child name {quote_value(name)} is not allowed; use letters, digits, '_', '.', '-'"
            f"{_name_wrong_character(name)}"
        )
    return name


def child_device(gateway: str, name: str) -> str:
    """Return the full name of the child `name` of `gateway`. Raise RejectError if it is invalid or too long."""
    device = check_device(gateway) + CHILD_SEPARATOR + name
    if len(device) > limits.DEVICE_ID_CHARACTERS_MAX:
        raise RejectError(
            f"child name {quote_value(name)} is too long: with the name of its gateway it has {len(device)} "
            f"characters, and at most {limits.DEVICE_ID_CHARACTERS_MAX} are allowed; use a shorter one"
        )
    check_child(name)
    return device


def check_device_or_child(name: str) -> str:
    """Return `name` if it is valid for a device or is the full name of a child. Otherwise raise RejectError."""
    gateway, separator, child = name.partition(CHILD_SEPARATOR)
    return child_device(gateway, child) if separator else check_device(name)


def get_gateway(device: str) -> str:
    """Return the name of the gateway if `device` is a child, and otherwise an empty string."""
    gateway, separator, _ = device.partition(CHILD_SEPARATOR)
    return gateway if separator else ""


def sanitize_device_name(text: str) -> str:
    """Convert `text`, such as a hostname, to a valid device name by replacing invalid characters with "-" and
    truncating.

    That would leave nothing of a name in a non-Latin script, so such a name is encoded as Punycode, like a domain name.
    """
    if _OTHER_SCRIPT.search(text):
        text = _ASCII_NOT_IN_A_DEVICE.sub("-", text[: limits.DEVICE_ID_CHARACTERS_MAX])
        text = _PUNYCODE_PREFIX + text.encode("punycode").decode("ascii")
    name = _NOT_IN_A_DEVICE.sub("-", text)[: limits.DEVICE_ID_CHARACTERS_MAX] or "device"
    return name.replace(".", "-") if name in (".", "..") else name


def key_to_device(key: bytes) -> str:
    """Return the device for a Kafka key. Different keys give different devices, and a valid name stays as it is."""
    text = key.decode("latin-1")
    if _is_device_name(text) and not text.startswith(KEY_PREFIX):
        return text

    device = KEY_PREFIX + _ESCAPED_IN_A_KEY.sub(lambda match: b"_%02x" % match[0][0], key).decode()
    if len(device) <= limits.DEVICE_ID_CHARACTERS_MAX:
        return device

    import hashlib  # The agent does not need it.

    # No escaped key has two underscores in a row.
    end = f"__{hashlib.sha256(key).hexdigest()[:_KEY_DIGEST_CHARACTERS]}"
    return device[: limits.DEVICE_ID_CHARACTERS_MAX - len(end)] + end


def are_own_devices(keys: list[str]) -> bool:
    """Return True if `key_to_device()` leaves each of these keys as it is. It is much faster than a call for each.

    >>> are_own_devices(["pump-1", "a.b"]), are_own_devices(["pump-1", "a/b"])
    (True, False)
    """
    text = "/".join([*keys, ""])
    return text.count("/") == len(keys) and _OWN_DEVICES.fullmatch(text) is not None


def device_to_key(device: str) -> bytes:
    """Return the Kafka key that `key_to_device()` has escaped. Any other id, also one with a digest, is its own key."""
    name = device.encode()
    if not device.startswith(KEY_PREFIX):
        return name

    key = _KEY_ESCAPE.sub(lambda match: bytes([int(match[1], 16)]), name[len(KEY_PREFIX) :])
    # Without the way back, `k--pump` could pose as `pump`.
    return key if key and key_to_device(key) == device else name


def decode_device_name(device: str) -> str:
    """Return the name that this id encodes as Punycode or as an escaped key, or "" if there is none."""
    if device.startswith(KEY_PREFIX):
        text = device_to_key(device).decode("utf-8", "surrogateescape")
        return text if text != device and text.isprintable() else ""
    if _PUNYCODE_PREFIX not in device:
        return ""
    name = CHILD_SEPARATOR.join(map(_decode_part, device.split(CHILD_SEPARATOR)))
    return "" if name == device else name


def _decode_part(part: str) -> str:
    # An id of the greatest length may have been cut, and would then decode to a name with letters missing.
    if not part.startswith(_PUNYCODE_PREFIX) or len(part) >= limits.DEVICE_ID_CHARACTERS_MAX:
        return part
    try:
        name = part.removeprefix(_PUNYCODE_PREFIX).encode("ascii").decode("punycode")
    except UnicodeError:
        return part
    # Without the way back, `xn--pump-1-` could pose as `pump-1`.
    return name if name.isprintable() and sanitize_device_name(name) == part else part


def label_device(device: str, registered_name: str | None = None) -> str:
    """Return a device's name in the registry, or else its id. An id that encodes a name follows that name."""
    if registered_name:
        return registered_name
    name = decode_device_name(device)
    return f"{name} ({device})" if name else device


def describe_name_hazard(text: str) -> str:
    """Say how the device for `text` may be confused with another, or split from it. Return "" if it is safe."""
    import unicodedata  # The agent does not need its tables.

    device = sanitize_device_name(text)
    composed = sanitize_device_name(unicodedata.normalize("NFC", text))
    if composed != device:
        return (
            f"{quote_value(text)} is not in the usual Unicode form (NFC), so its device is {device}; the same name in "
            f"that form is the device {composed}"
        )
    if len(device) == limits.DEVICE_ID_CHARACTERS_MAX and (len(text) > len(device) or _OTHER_SCRIPT.search(text)):
        return (
            f"{quote_value(text)} is cut to a device name of {len(device)} characters, so names that differ only "
            "after the cut become one device"
        )
    return ""


def check_stream(name: str) -> str:
    """Return `name` if it is a valid stream name. Otherwise raise RejectError."""
    if _STREAM.match(name) is None:
        raise RejectError(
            f"stream name {quote_value(name)} is not allowed; use a letter, then at most "
            f"{limits.STREAM_NAME_CHARACTERS_MAX - 1} letters, digits, '_'"
        )
    return name


def check_function(name: str) -> str:
    """Return `name` if it is a valid function name. Otherwise raise RejectError."""
    if _FUNCTION.match(name) is None:
        raise RejectError(
            f"function name {quote_value(name)} is not allowed; use 1 to {limits.FUNCTION_NAME_CHARACTERS_MAX} "
            "letters, digits, '_', '.', '-'"
        )
    return name


def new_epoch(time_us: int, random_32: int, last_created_s: int) -> int:
    """Return a new epoch id, which embeds a creation time later than that of any earlier epoch of this spool.

    `last_created_s` is `epoch_created_s` of the spool's latest epoch, or 0 if there is none. The time must increase
    even if the device's clock went back, because deduplication expires epochs by their creation time.
    """
    created_s = max(time_us // 1_000_000, last_created_s + 1, _EPOCH_ZERO_S + 1)
    time_bits = (created_s - _EPOCH_ZERO_S) & 0x7FFFFFFF
    return (time_bits << 32) | (random_32 & 0xFFFFFFFF)


def epoch_created_s(epoch: int) -> int:
    """Return the epoch's creation time in Unix seconds, according to its device's clock."""
    return (epoch >> 32) + _EPOCH_ZERO_S
