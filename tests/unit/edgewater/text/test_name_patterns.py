"""Tests of patterns of names, and of the patterns that are suggested for a flood."""

import random
import uuid
from fnmatch import fnmatchcase

import duckdb
import pytest

from edgewater.errors import RejectError
from edgewater.text.name_patterns import compile_patterns, suggest_patterns

_TIMES = range(1_710_316_800, 1_710_317_100)


@pytest.mark.parametrize("pattern", ["a*", "?", "a.b", "[0-9]*", "[!a]*", "a[*]", "a[", "a\\b", "a b", "*[[]1]", "a*b"])
def test_pattern_matches_as_fnmatch_does_in_python_and_in_duckdb(pattern):
    names = ["a", "ä", "a.b", "axb", "7x", "a*", "a[", "a\\b", "a b", "v[1]", "a\nb", "A"]
    expected = [name for name in names if fnmatchcase(name, pattern)]
    expression = compile_patterns([pattern])

    assert [*filter(expression.fullmatch, names)] == expected
    sql = "SELECT list_filter(?, lambda name: regexp_full_match(name, ?))"
    with duckdb.connect() as connection:
        assert connection.execute(sql, [names, expression.pattern]).fetchall() == [(expected,)]


def test_reversed_range_is_rejected():
    with pytest.raises(RejectError, match="invalid range"):
        compile_patterns(["[9-0]"])


@pytest.mark.parametrize(
    ("shapes", "others", "patterns", "also_matched"),
    [
        (["level_{}"], ["level_max"], ["level_[0-9]*"], []),
        (["level_{}"], ["level_1"], ["level_[0-9]?????????*"], []),
        (["level_{}"], ["level_1000000000"], ["level_[0-9]*"], ["level_1000000000"]),
        (["co2.{}.ppm", "{}_rh"], ["co2.ppm"], ["[0-9]*_rh", "co2.[0-9]*.ppm"], []),
        (["v[{}]"], [], ["v[[][0-9]*]"], []),
    ],
)
def test_suggested_patterns_cover_the_flood_and_spare_other_names(shapes, others, patterns, also_matched):
    flood = [shape.format(time) for shape in shapes for time in _TIMES]
    assert suggest_patterns(flood, others) == (patterns, also_matched)
    assert all(map(compile_patterns(patterns).fullmatch, flood))


def test_suggested_pattern_for_random_ids_has_their_length():
    rng = random.Random(1)
    flood = [f"acme-{uuid.UUID(int=rng.getrandbits(128))}" for _ in range(300)]
    assert suggest_patterns([*flood, "version"], ["plant-boiler"]) == (["acme-*"], [])
    assert suggest_patterns(flood, ["acme-boiler"]) == (["acme-" + "?" * 36 + "*"], [])
