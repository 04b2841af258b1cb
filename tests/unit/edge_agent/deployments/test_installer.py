"""The order in which releases are installed, with a real worker thread."""

from pathlib import Path

from edge_agent.deployments.downloads import Downloader
from edge_agent.deployments.installer import ReleaseInstaller
from edge_agent.deployments.store import ReleaseStore
from edge_agent.deployments.worker import Worker
from edgewater.protocol.deployments import ChunkRequest
from edgewater.protocol.releases import Blob
from edgewater.system.clock import ManualClock
from tests.support.fakes.deployed_device import PLATFORM, ReleaseServer
from tests.support.wait import until


def test_download_that_stalls_yields_to_a_newer_release_and_is_resumed(tmp_path: Path) -> None:
    files, clock = ReleaseServer(), ManualClock()
    large, fix = files.add_release({"large.py": bytes(10_000)}), files.add_release({"fix.py": b""})

    def send(request: ChunkRequest) -> None:
        if request.offset == 0 or fix in installer.installed:
            downloader.on_reply(files.answer(request))

    def update(*needed: Blob) -> ReleaseInstaller:
        installer.worker.finish()
        installer.update(needed, set(needed))
        return installer

    downloader = Downloader(send, clock)
    installer = ReleaseInstaller(ReleaseStore(tmp_path, PLATFORM), downloader, Worker(lambda: None), clock)
    until(lambda: update(large).describe(large) == ("", 4096, 10_000))
    until(lambda: update(large, fix).installed.keys() == {large, fix})
