"""Run the examples in the docstrings of the API that function authors import."""

import doctest
import sys
from pathlib import Path

import pytest

from edgewater import Message, every, on_stream, on_topic, readings
from edgewater.testing import FunctionKit


@pytest.mark.parametrize("documented", [FunctionKit, Message, every, on_stream, on_topic, readings])
def test_public_name_has_an_example_that_passes(documented, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    name = documented.__name__
    example = doctest.DocTestParser().get_doctest(documented.__doc__, {"__name__": "example"}, name, None, None)

    try:
        result = doctest.DocTestRunner().run(example)
    finally:
        sys.modules.pop("boiler", None)

    assert result.attempted > 0
    assert result.failed == 0
