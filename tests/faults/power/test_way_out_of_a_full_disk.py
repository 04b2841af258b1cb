"""A site fills its own disk, is restarted, and recovers by the advice of `status` alone."""

import json
import os
import re
import shlex
import shutil
from pathlib import Path
from unittest.mock import patch

import pytest

from lake.commits import open_commits
from lake.transaction_log.log_state import LakeParameters
from tests.support.data.data_files import list_data_files
from tests.support.faults.chaos_disk import full_disk
from tests.support.faults.loop_disk import LoopDisk
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.receivers import web_server
from tests.support.services.running_stack import RunningStack
from tests.support.services.sensors import MAPPING, Sensors
from tests.support.wait import DEADLINE_S, until

MB = 10**6
CAMERA = """\
import os, pathlib
from datetime import UTC, datetime, timedelta
from edgewater import every

@every(0.1, stream="photos")
def camera():
    if pathlib.Path({switch!r}).exists():
        pixels = {{color: os.urandom(30_000).hex() for color in ("red", "green", "blue")}}
        return {{"ts": datetime.now(UTC) - timedelta(days=2), **pixels}}
"""
RULE = '[[alarms]]\nname = "problems"\nproblems = true\nfor = "1s"\nto = "admin"\n[to.admin]\nhttp = "http://{}/"\n'


class Site:
    """`up --unattended` with sensors, a camera and a rule for problems. Only its data folder is on the small disk."""

    def __init__(self, folder: Path, disk: Path, receiver) -> None:
        self.data = disk / "data"
        self.camera_switch = folder / "camera-on"
        self._receiver = receiver
        (folder / "camera.py").write_text(CAMERA.format(switch=str(self.camera_switch)))
        (folder / "site.toml").write_text(MAPPING + RULE.format(receiver.address))

        options = ("--config", str(folder / "site.toml"), "--mqtt-port", "0", "--http-port", "0")
        self.up = RunningStack(self.data, str(folder / "camera.py"), "--unattended", *options)
        self.up.product = Product(folder, "up", self.up.product.command)  # Its output must not need that disk.

    def wait_for_message(self, words: str) -> None:
        def has_arrived() -> bool:
            return any(words in json.loads(request.body)["text"] for request in self._receiver.requests)

        until(has_arrived, 2 * DEADLINE_S, f"a message with {words!r}")

    def is_lake_outage_announced(self) -> bool:
        """An outage that began before a restart is announced only once, so only its last message counts."""
        messages = [json.loads(request.body) for request in self._receiver.requests]
        events = [message["event"] for message in messages if "cannot use its lake" in message["text"]]
        return events[-1:] == ["raised"]

    def read_disk_advice(self) -> str:
        _, report = self.up.status()
        return "".join(condition["text"] for condition in report["conditions"] if condition["kind"] == "disk")

    def list_photo_files(self) -> list[Path]:
        return list_data_files(self.data / "lake/tables/photos")


def leave_free(disk: Path, free_bytes: int) -> None:
    """Make the disk small, with a file that stands for the operating system and is never deleted."""
    with (disk / "system").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(disk).free - free_bytes)


@pytest.mark.timeout(600)
def test_site_that_has_filled_its_disk_restarts_and_recovers_without_loss(tmp_path: Path) -> None:
    requires("loop-disk")
    with web_server() as receiver, LoopDisk(tmp_path) as disk:
        site = Site(tmp_path, disk.path, receiver)
        # This lake keeps deleted files for seconds instead of an hour.
        with patch("lake.transaction_log.identity.LakeParameters", return_value=LakeParameters(snapshots_kept_s=10)):
            open_commits(site.data / "lake", create=True).close()
        try:
            site.up.start()
            until((site.data / "run/reserve").exists, what="the reserve")
            leave_free(disk.path, 30 * MB)
            site.wait_for_message("is nearly full")

            site.camera_switch.touch()
            until(
                lambda: "no space left" in str(site.up.status()[1]["problems"]).lower(), 2 * DEADLINE_S, "a full disk"
            )
            site.camera_switch.unlink()
            site.up.interrupt()

            for recent_file in (site.data / "run").glob("recent-*"):
                (disk.path / recent_file.name).hardlink_to(recent_file)  # Otherwise the agent's start frees its blocks.
            with full_disk(disk.path):  # It takes the few blocks that the stop has freed.
                site.up.start()
                with Sensors(json.loads((site.data / "ports.json").read_text())["mqtt"]) as sensors:
                    sensors.wait_for_acknowledgements()
                    until(site.is_lake_outage_announced, 2 * DEADLINE_S, "a message about the lake")

                    follow_advice(site, tmp_path)
                    site.up.start()
                    sensors.assert_stored(site.data / "lake")
            until(lambda: site.up.status()[0] == 0, what="a status without problems")
            assert site.up.interrupt() == 0
        finally:
            print(site.up.all_output)
            site.up.product.kill()


def follow_advice(site: Site, folder: Path) -> None:
    advice = site.read_disk_advice()
    Path(re.search(r"delete (\S+)\. ", advice)[1]).unlink()
    assert site.up.interrupt() == 0
    assert sum(file.stat().st_size for file in site.list_photo_files()) > MB

    command = re.search(r"`edgewater (.*?)`", advice)[1].replace("TABLE=AGE", "photos=1d")
    maintenance = Product(folder, "maintain", edgewater(*shlex.split(command)))
    maintenance.start()
    try:
        until(lambda: not (site.list_photo_files() and maintenance.alive), 2 * DEADLINE_S, "their deletion")
        assert maintenance.alive, maintenance.tail()
    finally:
        maintenance.kill()
