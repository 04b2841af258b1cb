"""Compare the rows of learned mappings with the measurements from which the messages were generated."""

import json
import random
import tomllib
from pathlib import Path

import pytest

from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.learning.inference import MappingProposal, SampledMessage, propose_mappings
from tests.support.data.payload_shapes import NOW_US, SHAPES, Recording, generate_recording

ROUNDS = [1, pytest.param(4, marks=pytest.mark.extended)]


def learn(recording: Recording) -> MappingProposal:
    return propose_mappings([SampledMessage(*message) for message in recording.messages], NOW_US)


def find_mistake(recording: Recording, text: str, *, is_strict: bool) -> str:
    """Return how the rows differ from the measurements. Strictly, devices are exact and there are no other numbers."""
    rows = [
        (value, item.device, name, item.time_us // 1_000_000)
        for mapping in parse_mappings(Path("m.toml"), text)
        for message in recording.messages
        for item in MessageDecoder(mapping, 65536).decode(*message, NOW_US)
        for name, value in item.readings.items()
    ]
    truth = {measurement.value: measurement for measurement in recording.measurements}
    rows = [row for row in rows if is_strict or row[0] in truth]
    if sorted(row[0] for row in rows) != sorted(truth):
        return "values are missing, doubled or added"
    if recording.has_times and any(time_s != truth[value].time_s for value, _, _, time_s in rows):
        return "a time is wrong"
    pairs = {((device, name), truth[value][:2]) for value, device, name, _ in rows}
    if not len(pairs) == len({stored for stored, _ in pairs}) == len({real for _, real in pairs}):
        return "series are merged or split"
    if is_strict and not all(device == real[0] and name.endswith(real[1]) for (device, name), real in pairs):
        return "a device or a reading has the wrong name"
    return ""


@pytest.mark.parametrize("rounds", ROUNDS)
@pytest.mark.parametrize("shape", SHAPES)
def test_common_shapes_are_learned_exactly_without_a_question(shape: str, rounds: int, seed: int) -> None:
    rng = random.Random(f"{seed} {shape}")
    for _ in range(rounds):
        recording = generate_recording(rng, shape)
        proposal = learn(recording)
        assert not proposal.doubts, proposal.text
        assert not find_mistake(recording, proposal.text, is_strict=True), (recording.messages[0], proposal.text)


@pytest.mark.parametrize("rounds", ROUNDS)
@pytest.mark.parametrize("shape", SHAPES)
def test_obscure_shapes_are_never_wrong_without_a_doubt(shape: str, rounds: int, seed: int) -> None:
    rng = random.Random(f"{seed} {shape}")
    for _ in range(rounds):
        recording = generate_recording(rng, shape, is_obscure=True)
        proposal = learn(recording)
        assert proposal.doubts or not find_mistake(recording, proposal.text, is_strict=False), (
            recording.messages[0],
            proposal.text,
        )


_KEYS = ["id", "name", "value", "v", "ts", "date", "mac", "data", "type", "rxInfo", "a.b", "*", "", "{x}", "0", "é\n"]
_LEAVES = [0, 7, -1.5, 10**400, 1773475200, True, None, "", "on", "a", "5 W", "0a0b", "14.03.2026", "08:00", "\ud800"]
_LEAVES += ["C6:A5:B9:E0:AD:06", "2026-03-14T08:00:00Z", '{"x": 1}', "²", "9" * 5000]
_TOPICS = ["a", "/", "a/b1", "a/b2/0", "$a/{1}/x=1", "tele/p/SENSOR", "v3/a/devices/d/up", "spBv1.0/g/NDATA/n"]


def draw_value(rng: random.Random, depth: int = 0) -> object:
    kind = rng.random() + 0.17 * depth
    if kind < 0.6:
        return {key: draw_value(rng, depth + 1) for key in rng.sample(_KEYS, rng.randint(0, 4))}
    return [draw_value(rng, depth + 1) for _ in range(rng.randint(0, 2))] if kind < 0.8 else rng.choice(_LEAVES)


@pytest.mark.parametrize("rounds", [15, pytest.param(330, marks=pytest.mark.extended)])
def test_any_json_gives_valid_mappings_that_account_for_every_topic(rounds: int, seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(rounds):
        topics = rng.choices(_TOPICS, k=rng.randint(1, 3))
        text = learn(Recording([(topic, json.dumps(draw_value(rng)).encode()) for topic in topics], [], False)).text
        assert all(f"#   {topic} -> " in text or f"#   {topic}: " in text for topic in topics), text
        assert not tomllib.loads(text) or parse_mappings(Path("m.toml"), text)
