"""Random tests draw the same values in every run with the same seed."""

import random
import sys
from importlib import import_module

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.seeds import current_seed


def _draw_examples():
    examples = []

    @settings(max_examples=200)
    @given(st.text())
    def record(text):
        examples.append(text)

    record()
    return examples


def test_hypothesis_draws_the_same_examples_after_another_module_was_imported(tmp_path, monkeypatch):
    before = _draw_examples()
    (tmp_path / "many_constants.py").write_text(f"WORDS = {[f'word{number}' for number in range(500)]}\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "many_constants", import_module("many_constants"))
    assert len(set(before)) > 100
    assert _draw_examples() == before


def test_global_random_generator_starts_from_the_seed_in_every_test():
    assert random.random() == random.Random(current_seed()).random()


@pytest.mark.seeds(41, 42)
def test_seeds_marker_adds_seeds_to_the_seed_of_the_run(seed, request):
    assert request.node.callspec.id in ("current", "41", "42")
    assert seed == (current_seed() if request.node.callspec.id == "current" else int(request.node.callspec.id))
