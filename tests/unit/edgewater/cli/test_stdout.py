"""Errors of writing to standard output."""

import errno
import os
from types import SimpleNamespace

import pytest

from edgewater.cli import stdout


@pytest.mark.parametrize(("platform", "expected"), [("win32", errno.EPIPE), ("linux", errno.EINVAL)])
def test_invalid_argument_means_a_closed_pipe_only_on_windows(
    monkeypatch: pytest.MonkeyPatch, platform: str, expected: int
) -> None:
    monkeypatch.setattr(stdout, "sys", SimpleNamespace(platform=platform))

    # An eventfd rejects a write of fewer than 8 bytes with EINVAL.
    with stdout._LabelledStdout(os.eventfd(0), "w") as file, pytest.raises(OSError, match="standard output") as raised:
        file.write(b"row")

    assert raised.value.errno == expected
