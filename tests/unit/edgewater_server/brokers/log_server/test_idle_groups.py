"""Tests for expiring the offsets of unused consumer groups, which would otherwise block trimming of the log."""

import asyncio
from pathlib import Path

from edgewater_server.brokers.log_server.catalog import CommittedOffset, OffsetStore
from edgewater_server.brokers.log_server.group_coordinator import OFFSETS_RETENTION_S, GroupCoordinator
from edgewater_server.brokers.log_server.group_member import JoinRequest
from edgewater_server.brokers.log_server.settings import LogSettings

DAY_S = 24 * 3600
READER = JoinRequest(
    member_id="", instance_id=None, client_id="c", client_host="h", session_timeout_s=60.0, rebalance_timeout_s=60.0,
    protocol_type="consumer", protocols=(("range", b""),),
)  # fmt: skip


def days(directory: Path, count: int, *, reads: str = "", commits: str = "") -> list[str]:
    """Simulate a run of the log over several days with a group's member or commits, and return the remaining groups."""

    async def run() -> list[str]:
        offsets = OffsetStore(directory)
        coordinator = GroupCoordinator(LogSettings(), offsets, asyncio.get_running_loop())
        if reads:
            coordinator.join(reads, READER, invite=False)
        for _ in range(count):
            if commits:
                coordinator.commit(commits, [CommittedOffset("t", 0, 5)])
            coordinator.expire(DAY_S)
        coordinator.close()
        offsets.close()
        offsets = OffsetStore(directory)
        left = sorted(offsets.list_groups())
        offsets.close()
        return left

    return asyncio.run(run())


def test_idle_group_expires_after_seven_days_across_restarts(tmp_path: Path) -> None:
    assert days(tmp_path, 1, commits="console") == ["console"]
    assert days(tmp_path, 1, commits="job") == ["console", "job"]
    assert days(tmp_path, 5, commits="job") == ["console", "job"]
    assert days(tmp_path, 1, reads="job") == ["job"]
    assert days(tmp_path, OFFSETS_RETENTION_S // DAY_S - 1) == ["job"]
    assert days(tmp_path, 1) == []


def test_unchanged_commit_writes_nothing(tmp_path):
    """An idle stack keeps committing the same offsets."""
    offsets, log = OffsetStore(tmp_path), tmp_path / "offsets.sqlite-wal"
    offsets.commit("g", [CommittedOffset("t", 0, 5, -1, "")])
    before = log.stat().st_size
    offsets.commit("g", [CommittedOffset("t", 0, 5, -1, "")])
    offsets.expire([], 60, 600)
    assert log.stat().st_size == before
    offsets.commit("g", [changed := CommittedOffset("t", 0, 6, 2, "note")])
    assert offsets.load_committed("g") == {("t", 0): changed}
    offsets.close()
