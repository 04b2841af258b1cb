"""Sparkplug B for tests: an encoder that shares nothing with the product, and the installation of aiospb."""

import hashlib
import struct
import subprocess
import sys
from pathlib import Path

from edgewater_server.brokers.kafka.jars import cache_dir
from tests.support.services.old_clients import fetch_once

__all__ = ["NODE_SCRIPT", "aiospb_folder", "encode_field", "encode_metric", "encode_payload", "missing_aiospb"]

NODE_SCRIPT = Path(__file__).with_name("node.py")
_REQUIREMENTS = Path(__file__).with_name("requirements.txt")
_METRIC_FIELDS = {
    "name": 1,
    "alias": 2,
    "timestamp": 3,
    "datatype": 4,
    "is_historical": 5,
    "is_null": 7,
    "int_value": 10,
    "long_value": 11,
    "double_value": 13,
    "string_value": 15,
    "bytes_value": 16,
    "dataset_value": 17,
    "template_value": 18,
}


def _encode_varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + _encode_varint(number >> 7)


def encode_field(number: int, value: float | str | bytes) -> bytes:
    """Encode one protobuf field. A float is a double."""
    if isinstance(value, int):
        return _encode_varint(number << 3) + _encode_varint(value)
    if isinstance(value, float):
        return _encode_varint(number << 3 | 1) + struct.pack("<d", value)
    data = value.encode() if isinstance(value, str) else value
    return _encode_varint(number << 3 | 2) + _encode_varint(len(data)) + data


def encode_metric(**fields: float | str | bytes) -> bytes:
    """Encode a metric as an element of `metrics`, in a payload or a template."""
    return encode_field(2, b"".join(encode_field(_METRIC_FIELDS[name], value) for name, value in fields.items()))


def encode_payload(seq: int | None, *metrics: bytes, timestamp: int = 1_767_319_445_000) -> bytes:
    return encode_field(1, timestamp) + b"".join(metrics) + (b"" if seq is None else encode_field(3, seq))


def aiospb_folder() -> Path:
    """Return the folder with aiospb, for PYTHONPATH. Raise OSError if the download fails."""
    digest = hashlib.sha256(_REQUIREMENTS.read_bytes()).hexdigest()[:12]
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--require-hashes", "--only-binary", ":all:"]
    return fetch_once(
        cache_dir() / f"aiospb-{digest}",
        lambda output_dir: [*pip, "--target", output_dir, "--requirement", _REQUIREMENTS],
    )


def missing_aiospb() -> str:
    """Return why aiospb is unavailable, or an empty string if it is available."""
    try:
        aiospb_folder()
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"aiospb could not be downloaded from PyPI: {error}"
    return ""
