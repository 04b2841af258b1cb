"""Open files: settings fit the limit, and a log that cannot is told so at its start."""

from __future__ import annotations

import pytest

from edgewater.errors import StopError
from edgewater_server.log_server.open_file_limits import SPARE, check_partitions, fitted
from edgewater_server.log_server.settings import LogSettings


def test_enough_files_change_nothing() -> None:
    """The settings as they are, and no alarm."""
    settings = LogSettings(partitions_max=900, connections_max=60)
    assert fitted(settings, 1024) == (settings, "")


@pytest.mark.parametrize("files", [68, 100, 1024, 4096])
@pytest.mark.parametrize(("partitions", "connections"), [(4000, 1000), (20_000, 10_000), (10, 10_000), (20_000, 5)])
def test_too_few_files_lower_both_and_say_so(files: int, partitions: int, connections: int) -> None:
    """Together they fit, neither is lowered more than it must be, each is at least 1; the alarm has the numbers."""
    lowered, alarm = fitted(LogSettings(partitions_max=partitions, connections_max=connections), files)
    assert lowered.partitions_max + lowered.connections_max + SPARE == files
    assert 1 <= lowered.partitions_max <= partitions
    assert 1 <= lowered.connections_max <= connections
    assert f"open files of {files}" in alarm


def test_hardly_any_files_are_an_error() -> None:
    """With the number and what to do."""
    with pytest.raises(StopError, match="limit on open files is 64"):
        fitted(LogSettings(), 64)


def test_more_partitions_than_files_are_an_error() -> None:
    """At the start, not when the next client connects."""
    settings = LogSettings()
    check_partitions(900, settings, 1024)
    with pytest.raises(StopError, match="has 1000 partitions"):
        check_partitions(1000, settings, 1024)
