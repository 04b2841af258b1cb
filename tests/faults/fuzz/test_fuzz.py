"""Replay each target's corpus and fuzz it briefly. `make fuzz` runs for longer."""

import logging
import struct

import pytest

from edgewater.errors import DecodeError
from tests.faults.fuzz.__main__ import TARGETS
from tests.faults.fuzz.engine import CORPUS, FuzzFailure, Target, explore, load_corpus, run_input

SECONDS = 0.6
CORPUS_BYTES_MAX = 300_000


@pytest.mark.parametrize("name", TARGETS)
def test_target_survives_its_corpus_and_new_inputs(name: str, seed: int, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.CRITICAL)
    inputs = load_corpus(TARGETS[name])
    assert inputs, f"no corpus for {name}"
    for data in inputs:
        run_input(TARGETS[name], data)
    tried, outcomes = explore(TARGETS[name], SECONDS, seed)
    assert tried >= 1
    assert outcomes


def test_corpus_is_small_and_has_one_folder_per_target() -> None:
    files = [path for path in CORPUS.rglob("*") if path.is_file()]
    assert sum(path.stat().st_size for path in files) < CORPUS_BYTES_MAX
    assert {path.parent.name for path in files} == set(TARGETS)


def test_fuzzer_finds_and_saves_an_input_that_breaks_a_buggy_parser(
    monkeypatch: pytest.MonkeyPatch, tmp_path: object
) -> None:

    def buggy_parser(data: bytes) -> int:
        if len(data) < 4:
            raise DecodeError("too short")
        (size,) = struct.unpack_from(">H", data)
        return data[2 + size] if size < 1000 else 0

    monkeypatch.setattr("tests.faults.fuzz.engine.CORPUS", tmp_path)
    target = Target("believes", buggy_parser)
    with pytest.raises(FuzzFailure, match="IndexError") as failure:
        explore(target, 20, seed=1)
    assert load_corpus(target) == [failure.value.data]
