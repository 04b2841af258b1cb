"""Tests for fitting the settings to the limit on open files."""

import pytest

from edgewater.errors import StopError
from edgewater_server.brokers.log_server.open_file_limits import (
    RESERVED_FILES,
    check_partitions,
    fit_settings_to_file_limit,
)
from edgewater_server.brokers.log_server.settings import LogSettings


def test_sufficient_file_limit_leaves_settings_unchanged() -> None:
    settings = LogSettings(partitions_max=900, connections_max=60)
    assert fit_settings_to_file_limit(settings, 1024) == (settings, "")


@pytest.mark.parametrize("files", [68, 100, 1024, 4096])
@pytest.mark.parametrize(("partitions", "connections"), [(4000, 1000), (20_000, 10_000), (10, 10_000), (20_000, 5)])
def test_low_file_limit_lowers_partitions_and_connections_with_an_alert(
    files: int, partitions: int, connections: int
) -> None:
    lowered, alarm = fit_settings_to_file_limit(
        LogSettings(partitions_max=partitions, connections_max=connections), files
    )
    assert lowered.partitions_max + lowered.connections_max + RESERVED_FILES == files
    assert 1 <= lowered.partitions_max <= partitions
    assert 1 <= lowered.connections_max <= connections
    assert f"open files of {files}" in alarm


def test_unusable_file_limit_raises_stop_error() -> None:
    with pytest.raises(StopError, match="limit on open files is 64"):
        fit_settings_to_file_limit(LogSettings(), 64)


def test_more_partitions_than_the_file_limit_raises_stop_error() -> None:
    settings = LogSettings()
    check_partitions(900, settings, 1024)
    with pytest.raises(StopError, match="has 1000 partitions"):
        check_partitions(1000, settings, 1024)
