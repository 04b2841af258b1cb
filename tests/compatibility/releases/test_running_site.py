"""Upgrade a site that 0.10 runs, while its sensors and its agent go on sending."""

from contextlib import closing
from pathlib import Path

import pytest

from tests.support.cases import extended_except
from tests.support.services.busy_site import BusySite
from tests.support.services.released import released_program, run_by, runs_release
from tests.support.wait import until

RELEASE_WITH_FOUR_PARTITIONS = "12f93add"


@pytest.mark.timeout(600)
@pytest.mark.parametrize("ending", extended_except(["stopped", "killed"], "stopped"))
def test_upgraded_site_keeps_its_partitions_and_stores_each_acknowledged_row_once(tmp_path: Path, ending: str) -> None:
    release = released_program(RELEASE_WITH_FOUR_PARTITIONS)
    with closing(BusySite(tmp_path, release)) as site:
        run_by(site.up.product, release)
        site.up.start()
        assert runs_release(site.up.product, release)
        site.start_sending()
        shards = site.describe_shards()

        if ending == "killed":
            site.kill()
        else:
            assert site.up.interrupt() == 0
        site.save_job(2)
        run_by(site.up.product, None)
        site.up.start()
        site.wait_for_processes(2)
        site.wait_for_new_rows()
        site.check_rows()

        assert site.describe_shards() == shards == "shard table 1, 4 partitions, 0 shards to be moved: -"
        assert "added partitions" not in site.up.output
        until(lambda: site.up.status()[0] == 0, what="a healthy status")
