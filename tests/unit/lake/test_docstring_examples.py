"""Run the examples in the docstrings of the lake's public classes."""

import doctest
from types import ModuleType

import pytest

from lake import api
from lake.query import result


@pytest.mark.parametrize("module", [api, result], ids=lambda module: module.__name__)
def test_docstring_examples_print_what_they_show(module: ModuleType) -> None:
    outcome = doctest.testmod(module)
    assert outcome.attempted > 0
    assert outcome.failed == 0
