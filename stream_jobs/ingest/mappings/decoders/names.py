"""Recognize a format that names a function in a file of the user's. No I/O.

In a `Mapping`, the file's path is absolute, so the format alone identifies the decoder.
"""

import os
from pathlib import Path
from typing import NamedTuple

import msgspec

from edgewater.protocol.decoding_types import prepare_type
from stream_jobs.kafka.schema_registry import RegistrySettings

_REGISTRY_PREFIX = "registry:"


class DecoderName(NamedTuple):
    path: Path
    function: str

    def __str__(self) -> str:
        return f"{self.path.name}:{self.function}"


def is_decoder(payload_format: str) -> bool:
    file, _, function = payload_format.rpartition(":")
    return file.endswith(".py") and function.isidentifier() and "\0" not in file


def resolve_decoder(payload_format: str, folder: Path) -> str:
    """Return the format with the absolute path of its file. `folder` has the settings file."""
    return os.path.abspath(folder / payload_format)


def split_decoder(payload_format: str) -> DecoderName:
    file, _, function = payload_format.rpartition(":")
    return DecoderName(Path(file), function)


def name_registry_decoder(payload_format: str, settings: RegistrySettings) -> str:
    """Return the text that stands for a schema registry among a mapping's decoders."""
    return _REGISTRY_PREFIX + msgspec.json.encode((payload_format, settings)).decode()


def is_registry_decoder(decoder: str) -> bool:
    return decoder.startswith(_REGISTRY_PREFIX)


def split_registry_decoder(decoder: str) -> tuple[str, RegistrySettings]:
    return msgspec.json.decode(decoder.removeprefix(_REGISTRY_PREFIX), type=prepare_type(tuple[str, RegistrySettings]))
