"""Test the mapping services of two hosts at one Mosquitto, from before the second has joined."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import pytest

from edgewater.system.shared_files import last_good_files
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, HOST_NAME_FILE, HOSTS_FILE, Host
from stream_jobs.shared_status.stack_id import STACK_ID_VARIABLE
from tests.e2e.mappings.test_mapping import status
from tests.e2e.mappings.test_standby import NUMBERS, Site, site, wait_for_roles, wait_until_undecided
from tests.support.processes import Product, edgewater
from tests.support.wait import until

__all__ = ["site"]


def start_host(site: Site, directory: Path, config: str) -> Product:
    """Return a mapping service as `up` starts it. `127.1` reaches the test's broker, and does not count as loopback."""
    directory.mkdir(exist_ok=True)
    (directory / "m.toml").write_text(config)
    command = edgewater(
        "mapping", "run", "--config", directory / "m.toml", "--mqtt", f"mqtt://127.1:{site.broker.port}",
        "--bootstrap-servers", site.log.bootstrap_servers, "--run-dir", directory, "--partitions", "2",
    )  # fmt: skip
    environment = {DIRECTORY_VARIABLE: str(directory), STACK_ID_VARIABLE: directory.name}
    environment[last_good_files.VARIABLE] = str(directory / "last-good")
    return Product(directory, "mapping", command, environment=environment)


@pytest.mark.extended
def test_no_row_is_lost_or_doubled_when_the_first_host_joins_the_election_and_leaves(
    site: Site, tmp_path: Path
) -> None:
    renamed = NUMBERS.replace("numbers", "renamed")
    with start_host(site, tmp_path / "first", NUMBERS) as first, ThreadPoolExecutor(1) as sensor:
        first.ready()
        wait_for_roles(first, numbers="alone")
        (tmp_path / "first" / "m.toml").write_text(renamed)  # It keeps a client id that another host cannot guess.
        wait_for_roles(first, renamed="alone")

        for host in ("first", "b"):
            (tmp_path / host / HOSTS_FILE).parent.mkdir(parents=True)
            (tmp_path / host / HOSTS_FILE).write_bytes(msgspec.json.encode([Host("first", "a:1"), Host("b", "b:1")]))
        (tmp_path / "b" / HOST_NAME_FILE).write_text("b")

        def restart_under_load(*, starts: bool) -> None:
            publishing = sensor.submit(site.publish, 300)
            assert first.terminate() == 0
            if starts:
                first.start()
            publishing.result()

        with start_host(site, tmp_path / "b", renamed) as b:
            until(lambda: "election of an owner" in status(b).get("waiting_for", ""), what="b's connection to the log")
            wait_until_undecided(b)
            site.publish(30)
            site.expect_each_value_once(first)

            restart_under_load(starts=True)
            wait_for_roles(b, renamed="standby")
            wait_for_roles(first, renamed="owner")
            site.expect_each_value_once(first)
            assert status(b)["mqtt_connects"] == 0

            restart_under_load(starts=False)
            wait_for_roles(b, renamed="alone")
            site.expect_each_value_once(b)
