"""The controller's copy of the device registry, read from a real lake."""

import asyncio
from datetime import UTC, datetime

from edgewater.system.clock import SystemClock
from edgewater_server.fleet.controller.registry import RegistryWatcher
from lake.commits import open_commits
from lake.devices.erasure import erase_device
from lake.devices.registry import update_registry
from tests.support.data.data_files import list_data_files


def test_watcher_follows_changes_and_erasures_and_keeps_its_copy_while_the_lake_is_unreadable(tmp_path):
    async def follow() -> None:
        watcher = RegistryWatcher(str(tmp_path / "lake"))
        await watcher.refresh()
        assert (watcher.registry, "there is no lake" in watcher.problem) == (None, True)
        with open_commits(tmp_path / "lake", create=True) as lake:
            update_registry(lake, {"*": {"owner": "anna"}, "pump-7": {"site": "north"}}, datetime.now(UTC))
            update_registry(lake, {"pump-7~valve": {"site": "north"}}, datetime.now(UTC))  # A child is no target.
            await watcher.refresh()
            first = watcher.registry
            assert (first.devices, watcher.problem) == ({"pump-7": {"owner": "anna", "site": "north"}}, "")
            await watcher.refresh()
            assert watcher.registry is first

            update_registry(lake, {"pump-7": {"site": "south"}}, datetime.now(UTC))
            await watcher.refresh()
            assert watcher.registry.get_values("pump-7")["site"] == "south"
            erase_device(lake, "pump-8", SystemClock())
            await watcher.refresh()
            last = watcher.registry
            assert last.has_left("pump-8", None)
        for path in list_data_files(tmp_path):
            path.write_bytes(b"damaged")
        await watcher.refresh(age_max_s=0)
        assert (watcher.registry is last, bool(watcher.problem)) == (True, True)

    asyncio.run(follow())
