"""A lake that refuses everything under load: nobody's memory grows without bound, and all lands afterwards."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.faults.back_pressure import BOUNDS_MIB
from tests.faults.story import back_pressure
from tests.kit.services import embedded_services

STAND_STILL_S = 20.0


@pytest.mark.timeout(600)
@pytest.mark.usefixtures("executed")
def test_a_lake_that_stands_still_fills_nobodys_memory(tmp_path: Path, record_property) -> None:
    """Under load the lake refuses writes for 20 seconds, the log stands still for half of them; then all lands."""
    with embedded_services(tmp_path) as services:
        figures, peaks = back_pressure(services, tmp_path, STAND_STILL_S)
    print(f"figure: {figures}")
    for name, size_mib in peaks.mib.items():
        record_property(f"back pressure, {name if name in BOUNDS_MIB else 'agent'}, PSS, MiB", size_mib)
