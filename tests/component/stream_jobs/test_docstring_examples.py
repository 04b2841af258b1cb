"""Run the examples in the docstrings of `Job` and `JobKit`."""

import doctest
from types import ModuleType

import pytest

from stream_jobs import testing
from stream_jobs.jobs import job


@pytest.mark.parametrize("module", [job, testing], ids=lambda module: module.__name__)
def test_docstring_examples_print_what_they_show(module: ModuleType) -> None:
    results = doctest.testmod(module)
    assert results.attempted > 0
    assert results.failed == 0
