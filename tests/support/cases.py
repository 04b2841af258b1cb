"""Choose which cases of a parametrized test run in CI."""

from collections.abc import Iterable
from typing import Any

import pytest


def extended_except(values: Iterable[Any], *in_ci: Any) -> list[Any]:
    """Return the values as parameters, each marked `extended` unless it is one of `in_ci`."""
    values = list(values)
    if missing := [value for value in in_ci if value not in values]:
        raise ValueError(f"{missing} should run in CI, but the cases are {values}")
    return [pytest.param(value, marks=() if value in in_ci else pytest.mark.extended) for value in values]


def as_extended(*cases: Any) -> list[Any]:
    """Return the cases as parameters that are marked `extended`. A tuple has the values of several arguments."""
    return [pytest.param(*(case if isinstance(case, tuple) else [case]), marks=pytest.mark.extended) for case in cases]
