"""Test that a replay continues from the position that a release left in its spool."""

from pathlib import Path

import pytest

from tests.compatibility.releases.samples import releases_with, unpacked
from tests.support.fakes.replay_harness import Site


@pytest.mark.parametrize("release", releases_with("replay.tar.xz"), ids=lambda release: release.name)
def test_replay_sends_only_the_rows_after_a_released_position(release: Path, tmp_path: Path) -> None:
    site = Site(unpacked(release, "replay", tmp_path), "rooms.csv", device="house", time="time")
    unchanged = site.run()
    assert (unchanged.found_sent, unchanged.rows, unchanged.dead_letters) == (True, 0, 0)
    with site.file.open("a") as file:
        file.write("2024-03-01T08:08:00,hall,100.5,3\n")
    site.run()
    ts_us = 1_709_280_480_000_000
    assert site.readings() == [("house", ts_us, "temperature", 100.5), ("house", ts_us, "humidity", 3.0)]
    again = site.run(again=True)
    assert (again.rows, again.dead_letters) == (10, 1)


@pytest.mark.parametrize("release", releases_with("replay.tar.xz"), ids=lambda release: release.name)
def test_replay_finds_the_unsent_batch_of_a_released_spool(release: Path, tmp_path: Path) -> None:
    site = Site(unpacked(release, "replay", tmp_path), "attic.csv", device="attic", time="time")
    result = site.run()
    assert (result.found_sent, result.rows, result.leftover_batches) == (True, 0, 1)
