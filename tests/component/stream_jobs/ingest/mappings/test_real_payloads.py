"""Test real-world mappings and messages (`map-*` in the shared inputs) against their expected readings."""

import datetime as dt
import json
import re
from pathlib import Path
from typing import Any

import pytest

from edgewater.errors import SettingsError
from stream_jobs.ingest.mappings.decoding.decode import DecodedItem, MessageDecoder
from stream_jobs.ingest.mappings.definition.config import load_mappings, parse_mappings
from stream_jobs.ingest.mappings.learning.inference import SampledMessage, propose_mappings
from tests.support.required import SHARED_INPUTS, requires

HAS_INPUTS = SHARED_INPUTS is not None and SHARED_INPUTS.is_dir()
EXPECTED = json.loads((SHARED_INPUTS / "expected.json").read_text("utf-8")) if HAS_INPUTS else {}
RECEIVED_US = 1_790_000_000_000_000
BARE_TIME = re.compile(r'"[Tt]ime" ?: ?"[-\d]+[T ][:.\d]+"')


@pytest.mark.parametrize("name", sorted(name for name in EXPECTED if name.startswith("map-")) or [""])
def test_real_mapping_gives_the_expected_readings(name: str, tmp_path: Path) -> None:
    requires("shared-inputs")
    settings = SHARED_INPUTS / "files" / f"{name}.toml"
    if name == "map-codepage-a":
        with pytest.raises(SettingsError, match=r"map-codepage-a\.toml:1: this is not UTF-8"):
            load_mappings(settings)
        text = settings.read_text("cp1252")
        settings = tmp_path / settings.name
        settings.write_text(text, "utf-8")

    mapping = load_mappings(settings)[0]
    if any(rule.ignores_bare_times for rule in mapping.rules):
        # The expected times are the senders' own in UTC, which this preset uses only with a `timezone`.
        text = settings.read_text("utf-8").replace("[[mappings]]", '[[mappings]]\ntimezone = "UTC"')
        mapping = parse_mappings(settings, text)[0]

    decoder = MessageDecoder(mapping, 65536)
    found, devices = [], set()
    for line in (SHARED_INPUTS / "files" / f"{name}.txt").read_text("utf-8").splitlines():
        topic, _, payload = line.partition(" ")
        for item in decoder.decode(topic, payload.encode(), RECEIVED_US):
            devices.add(item.device)
            at = None if item.time_received else dt.datetime.fromtimestamp(item.time_us / 1e6, dt.UTC)
            found += [[item.device, at and at.isoformat()[:19], name, value] for name, value in item.readings.items()]
    expected = EXPECTED[name]["readings"]
    for one, wanted in zip(found, expected, strict=True):
        one[0] = one[0] if wanted[0] else None
    assert found == expected
    assert len(devices) == EXPECTED[name].get("devices", len(devices))


def words(name: str) -> list[str]:
    """Return a reading's name without the separators between its parts."""
    return re.sub(r"[^a-z0-9%]+", " ", name.lower()).split()


def wrong(message: dict[str, Any], found: list[tuple[str, str, float, str]]) -> list[object]:
    """Return the expected readings that were not decoded or, if none are expected, all that were decoded.

    A reading's name may have a prefix, as in `MT681.Total_in`. A device's name may have text around it, as in
    `shellyplus1pm-a8032a`.
    """
    if not message["want"]:
        return [*found]
    times = message.get("time", "")
    missing: list[object] = []
    for number, (device, name, value) in enumerate(message["want"]):
        time = (times[number] if isinstance(times, list) else times)[:19]
        if not any(
            device in one[0] and words(one[1])[-len(words(name)) :] == words(name) and one[2] == value
            and one[3].startswith(time)
            for one in found
        ):  # fmt: skip
            missing.append((device, name, value, time))
    return missing


def list_rows(items: list[DecodedItem]) -> list[tuple[str, str, float, str]]:
    return [
        (item.device, name, value, dt.datetime.fromtimestamp(item.time_us / 1e6, dt.UTC).isoformat())
        for item in items
        for name, value in item.readings.items()
    ]


def test_learned_config_decodes_many_systems_without_overlap() -> None:
    requires("shared-inputs")
    messages = [json.loads(line) for line in (SHARED_INPUTS / "payloads.jsonl").read_text("utf-8").splitlines()]
    samples = [SampledMessage(message["topic"], message["payload"].encode()) for message in messages]
    decoders = [
        MessageDecoder(mapping, 65536) for mapping in parse_mappings(Path("m.toml"), propose_mappings(samples).text)
    ]
    (tasmota,) = parse_mappings(
        Path("m.toml"), '[[mappings]]\nname = "t"\npreset = "tasmota"\ntopic = "#"\ntimezone = "UTC"'
    )

    problems = {}
    for number, (message, sample) in enumerate(zip(messages, samples, strict=True)):
        if sample.topic.startswith(("tele/", "stat/")):
            # With a zone, the preset reads the device's time and RESULT. The learned mapping must skip RESULT.
            assert not wrong(message, list_rows(MessageDecoder(tasmota, 65536).decode(*sample, RECEIVED_US)))
            if sample.topic.endswith("/RESULT"):
                message["want"] = []
        if sample.topic.startswith(("tele/", "stat/", "rtl_433/")) and BARE_TIME.search(message["payload"]):
            message["time"] = dt.datetime.fromtimestamp(RECEIVED_US / 1e6, dt.UTC).isoformat()

        decoded = [items for decoder in decoders if (items := decoder.decode(*sample, RECEIVED_US))]
        assert len(decoded) <= 1, sample.topic
        if problem := wrong(message, list_rows(decoded[0] if decoded else [])):
            problems[f"{number} {message['system']}"] = problem
    assert not problems
