"""Run the examples in the docstrings of the API that function authors import."""

from __future__ import annotations

import doctest
import sys
from pathlib import Path

import pytest

import edge_agent


@pytest.mark.parametrize("name", edge_agent.__all__)
def test_public_name_has_an_example_that_passes(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    # Users never construct Readings themselves, so its example is that of readings().
    documented = edge_agent.readings if name == "Readings" else getattr(edge_agent, name)
    example = doctest.DocTestParser().get_doctest(documented.__doc__, {"__name__": "example"}, name, None, None)

    try:
        result = doctest.DocTestRunner().run(example)
    finally:
        sys.modules.pop("boiler", None)

    assert result.attempted > 0
    assert result.failed == 0
