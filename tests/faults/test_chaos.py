"""Inject random faults, and check that each row lands exactly once and that every snapshot is consistent.

    make chaos MINUTES=30 SEED=7 SERVICES=real

This kills, pauses, disconnects, slows and duplicates services and shifts clocks, in a seeded order, while a reader
checks successive snapshots. `SERVICES=embedded` needs only Python. A failure prints the seed and the sequence of
faults. The tests here also send pictures and waveforms, and compare their digests.

The invariants are in `tests/support/faults/chaos_checker.py`, and `test_checker.py` verifies that each violation is
detected. `test_shared_maintenance.py` kills and pauses three workers while they divide compaction.
"""

from pathlib import Path

import pytest

from tests.faults.chaos_run import ChaosResult, chaos
from tests.support.services.servers import embedded_services, real_services

FAULTS = {"embedded": 150, "real": 36}
SNAPSHOTS = {"embedded": 400, "real": 200}
"""The minimum number of snapshots to check. Use `make chaos` for longer runs."""


def _print_figures(result: ChaosResult) -> None:
    print(f"figure: {result.text}\ncount: {result.faults} faults injected\ncount: {result.snapshots} snapshots checked")


@pytest.mark.extended
@pytest.mark.timeout(900)
def test_each_row_lands_once_under_random_faults_on_embedded_services(tmp_path: Path, seed: int) -> None:
    with embedded_services(tmp_path) as services:
        _print_figures(chaos(services, tmp_path, seed, faults=FAULTS["embedded"], snapshots=SNAPSHOTS["embedded"]))


@pytest.mark.extended
@pytest.mark.timeout(900)
def test_each_row_lands_once_under_random_faults_on_mosquitto_and_kafka(tmp_path: Path, seed: int) -> None:
    with real_services(tmp_path) as services:
        _print_figures(chaos(services, tmp_path, seed, faults=FAULTS["real"], snapshots=SNAPSHOTS["real"]))


@pytest.mark.timeout(300)
def test_pictures_and_waveforms_keep_their_digests_under_a_few_faults(tmp_path: Path, seed: int) -> None:
    with embedded_services(tmp_path) as services:
        _print_figures(chaos(services, tmp_path, seed, faults=10, pictures=20, devices=["dev-0", "dev-1"]))


@pytest.mark.extended
@pytest.mark.timeout(1200)
def test_1000_pictures_and_waveforms_keep_their_digests_under_random_faults(tmp_path: Path, seed: int) -> None:
    with embedded_services(tmp_path) as services:
        _print_figures(chaos(services, tmp_path, seed, faults=FAULTS["embedded"], pictures=1000))
