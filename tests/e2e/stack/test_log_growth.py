"""The embedded log of `up` starts with one partition, and grows under load when a job has `processes=`."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.services.busy_site import BusySite
from tests.support.wait import until

pytestmark = pytest.mark.timeout(600)

NEW = "shard table 1, 1 partition, 0 shards to be moved: -"
GROWN = "shard table 2, 4 partitions, 0 shards to be moved: -"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[BusySite]:
    with closing(BusySite(tmp_path)) as site:
        yield site


def arm_crash_point(site: BusySite, name: str) -> Path:
    """Return a file whose deletion disarms the point."""
    file = site.folder / "crash-point"
    file.write_text(name)
    site.up.product.environment["EDGEWATER_CRASH_POINT"] = f"@{file}"
    return file


def count_restarts(site: BusySite) -> dict[str, int]:
    return {service["name"]: service["restarts"] for service in site.read_status("up")["services"]}


def test_new_site_takes_four_processes_under_load_with_each_row_once(site: BusySite) -> None:
    site.up.start()
    site.start_sending()
    assert site.describe_shards() == NEW

    site.save_job(4)
    site.wait_for_processes(4)
    site.wait_for_new_rows()
    site.check_rows()

    assert site.describe_shards() == GROWN
    restarts = count_restarts(site)
    assert [restarts[name] for name in ("mqtt", "log", "bridge", "mapping", "worker")] == [0] * 5
    until(lambda: site.up.status()[0] == 0, what="a healthy status")
    assert "ALERT" not in site.up.output


@pytest.mark.extended
def test_growth_that_was_killed_before_its_shard_table_ends_at_the_next_start(site: BusySite) -> None:
    crash_point = arm_crash_point(site, "shards.table.before")
    site.save_job(2)
    site.up.start()
    site.start_sending()
    until(lambda: "until partitions can be added to the log" in str(site.up.status()[1]), what="the warning")
    assert site.describe_shards() == "shard table 1, 4 partitions, 0 shards to be moved: -"

    site.kill()
    crash_point.unlink()
    site.up.start()
    site.wait_for_processes(2)
    site.wait_for_new_rows()
    site.check_rows()
    assert site.describe_shards() == GROWN


@pytest.mark.extended
def test_site_that_was_killed_while_its_shards_moved_stores_each_row_once(site: BusySite) -> None:
    crash_point = arm_crash_point(site, "bridge.move.in.before:20")
    site.up.start()
    site.start_sending()
    site.save_job(2)
    until(lambda: "bridge was killed" in site.up.output, what="the bridge's crash")

    site.kill()
    crash_point.unlink()
    site.up.start()
    site.wait_for_processes(2)
    site.wait_for_new_rows()
    site.check_rows()
    assert site.describe_shards() == GROWN


@pytest.mark.extended
def test_log_that_replaces_a_grown_one_grows_again_with_each_row_once(site: BusySite) -> None:
    site.save_job(2)
    site.up.start()
    site.start_sending()
    site.wait_for_processes(2)
    site.check_rows()
    assert site.up.interrupt() == 0

    shutil.rmtree(site.data / "log")
    site.save_job(1)
    site.up.start()
    site.start_sending()
    assert site.describe_shards() == NEW

    site.save_job(2)
    site.wait_for_processes(2)
    site.wait_for_new_rows()
    site.check_rows()
    assert site.describe_shards() == GROWN
