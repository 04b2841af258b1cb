"""Decode the dead letter of a third-party message with its current mapping.

Guarantees: each value of a letter is in the items or in a remaining letter. A whole message is treated as if it had
just arrived, so what still cannot be stored remains as letters of its own. A letter for a part of a message gives all
the values that it lists, or none. A letter stays while it has a row that its sender may not write, or whose time cannot
be read.
"""

from collections.abc import Sequence
from typing import NamedTuple

from edgewater.errors import DecodeError, RejectError
from edgewater.protocol.dead_letter_records import TEXT_CHARACTERS_MAX, RecordOrigin
from edgewater.protocol.fixed_phrases import (
    PARTIAL_REASON_PREFIX,
    format_mapping_prefix,
    parse_mapping_reason,
)
from stream_jobs.ingest.mappings.decoding.decode import DecodedItem, MessageDecoder
from stream_jobs.ingest.mappings.decoding.device_owners import DeviceOwners
from stream_jobs.ingest.mappings.decoding.partial_letters import (
    DEVICE_PATH_PREFIX,
    decode_partial_payload,
    describe_left_out,
    encode_partial_payload,
)
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.enrolled_devices import Enrollment


class RemainingLetter(NamedTuple):
    payload: bytes
    reason: str


class DecodedLetter(NamedTuple):
    mapping: Mapping
    items: list[DecodedItem]
    remaining: list[RemainingLetter]


def decode_letter(
    mappings: Sequence[Mapping],
    payload_bytes_max: int,
    *,
    topic: str,
    payload: bytes,
    reason: str,
    received_us: int,
    enrollment: Enrollment | None,
    owners: DeviceOwners | None = None,
    origin: RecordOrigin | None = None,
    earlier_decoders: dict[str, MessageDecoder] | None = None,
) -> DecodedLetter:
    """Raise RejectError if the letter's mapping is unavailable, or the letter must stay as it is.

    Calls that share `earlier_decoders` fetch and parse each schema once.
    """
    rejection = parse_mapping_reason(reason)
    if rejection is None:
        raise RejectError("a bridge rejected it when it arrived over MQTT; an agent keeps its unacknowledged batches")
    mapping = next((mapping for mapping in mappings if mapping.name == rejection.mapping), None)
    if mapping is None:
        raise RejectError(f"mapping {rejection.mapping} rejected it; name the file that has it with --config")
    topic = _restore_topic(mapping, topic, origin)
    if origin is not None:
        received_us = origin.time_us

    paths = None
    devices: set[str] = set()
    if rejection.is_partial:
        paths, payload = decode_partial_payload(payload)
        devices = {path.removeprefix(DEVICE_PATH_PREFIX) for path in paths if path.startswith(DEVICE_PATH_PREFIX)}
    if devices:
        paths = None
    if enrollment is None and (devices or rejection.is_refused):
        raise RejectError("its sender must be checked against the enrolled devices; name the folder of `up` with --dir")

    decoders = {} if earlier_decoders is None else earlier_decoders
    decoder = MessageDecoder(mapping, payload_bytes_max, paths, owners=owners, schemas_from=decoders.get(mapping.name))
    decoders[mapping.name] = decoder
    is_tombstone = origin is not None and bool(origin.key) and not payload and mapping.stores_tombstones
    try:
        items, remaining = _decode_message(
            decoder, topic, None if is_tombstone else payload, received_us, rejection.precision
        )
    except DecodeError as error:
        raise RejectError(f"mapping {mapping.name}: {error}") from None

    if devices:
        items = [item for item in items if item.device in devices]
        if missing := devices.difference(item.device for item in items):
            raise RejectError(f"mapping {mapping.name} now produces no rows of {min(missing)} for it")
    sender = enrollment.find_sender(topic, received_us) if enrollment and mapping.uses_mqtt else None
    if sender is not None and (refused := sender.list_refused(item.device for item in items)):
        raise RejectError(f"mapping {mapping.name}: {sender.describe_refusal(refused[0])}")

    if remaining and (rejection.is_partial or not items):
        raise RejectError(remaining[0].reason)
    if not items:
        raise RejectError(f"mapping {mapping.name} now produces no rows for it")
    if paths is not None and (count := sum(item.count_values() for item in items)) < len(paths):
        raise RejectError(f"mapping {mapping.name} now stores only {count} of its {len(paths)} values")
    if mapping.expects_times and not is_tombstone and any(item.time_received for item in items):
        # The letter can wait until the mapping reads the true time.
        raise RejectError(
            f"mapping {mapping.name}: the field that `time` names is missing or cannot be read; correct `time` or set "
            '`time_format`. To store the time of receipt instead, give --config a copy of the settings with time = ""'
        )
    return DecodedLetter(mapping, items, remaining)


def _restore_topic(mapping: Mapping, topic: str, origin: RecordOrigin | None) -> str:
    """Return the topic that stands for a Kafka record's key now. The letter's own topic may have been cut."""
    if origin is not None and mapping.kafka:
        return mapping.topic_for_key(origin.key)
    if mapping.uses_whole_key and len(topic) >= TEXT_CHARACTERS_MAX:
        raise RejectError("it has only the start of its record's key; write the record to its Kafka topic again")
    return topic


def _decode_message(
    decoder: MessageDecoder, topic: str, payload: bytes | None, received_us: int, precision: str
) -> tuple[list[DecodedItem], list[RemainingLetter]]:
    if payload is None:
        tombstone = decoder.decode_tombstone(topic, received_us)
        return [] if tombstone is None else [tombstone], []

    prefix = format_mapping_prefix(decoder.mapping.name)
    remaining = []
    incomplete: Sequence[tuple[bytes, DecodedItem, str]] = ()
    if decoder.mapping.format == "influx":
        items, rejected, incomplete = decoder.lines.decode_message(topic, payload, received_us, precision)
        remaining += [(lines.payload, f"{prefix}{lines.reason}") for lines in rejected]
    else:
        items = decoder.decode(topic, payload, received_us)
        if items and items[0].left_out_paths:
            incomplete = [(payload, items[0], "")]

    for message, item, place in incomplete:
        reason = f"{PARTIAL_REASON_PREFIX}{prefix}{place}{describe_left_out(item.left_out)}"
        remaining.append((encode_partial_payload(item.left_out_paths, message), reason))
    return items, [RemainingLetter(part, reason[:TEXT_CHARACTERS_MAX]) for part, reason in remaining]
