"""Test how error messages quote values."""

from edgewater.errors import quote_value


def test_quote_value_describes_a_value_that_is_too_deep_for_repr():
    value = []
    for _ in range(100_000):
        value = [value]
    assert quote_value(value) == "(a very deeply nested list)"
