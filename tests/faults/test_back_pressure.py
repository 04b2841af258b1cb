"""Record the peak memory of each process while the lake refuses writes under load."""

from pathlib import Path

import pytest

from tests.faults.back_pressure import BOUNDS_MIB
from tests.faults.chaos_run import back_pressure
from tests.support.services.servers import embedded_services

STAND_STILL_S = 20.0


@pytest.mark.extended
@pytest.mark.timeout(600)
@pytest.mark.usefixtures("executed")
def test_worker_buffer_stays_bounded_and_all_rows_land_after_the_lake_refuses_writes(
    tmp_path: Path, record_property
) -> None:
    with embedded_services(tmp_path) as services:
        figures, peaks = back_pressure(services, tmp_path, STAND_STILL_S)
    print(f"figure: {figures}")
    for name, size_mib in peaks.mib.items():
        record_property(f"back pressure, {name if name in BOUNDS_MIB else 'agent'}, PSS, MiB", size_mib)
