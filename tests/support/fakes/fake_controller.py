"""A fake of the controller's client for tests of the console, with a deployment in each state of a rollout.

Calls are recorded, and checked against the signatures of the real client.
"""

import time
from collections import Counter
from typing import Any
from unittest.mock import create_autospec

import pytest
from msgspec.structs import replace

from edgewater_server.console import deployments_api
from edgewater_server.fleet.controller.api_types import (
    Counters,
    DeploymentStatus,
    DeviceDeployment,
    DeviceState,
    DeviceStatus,
    RevisionInfo,
    RolloutStatus,
    StageStatus,
    Target,
)
from edgewater_server.fleet.controller.client import ControllerClient


def install_fake_controller(monkeypatch: pytest.MonkeyPatch, error: str = "KeyError: 'temp' (meter.py:21)") -> Any:
    """Make the console use a fake client, and return it. `error` is the text that the failing device reports.

    `boiler` is being rolled out, `door` is paused, `meter` was rolled back and `weather` is complete.
    """
    now = time.time()
    deployments = {deployment.name: deployment for deployment in _create_deployments(now, error)}
    entries = [entry for deployment in deployments.values() for entry in deployment.devices]

    def get_history(name: str) -> list[RevisionInfo]:
        rollout = deployments[name].rollout
        newest = RevisionInfo(
            revision=rollout.revision,
            at=now - 300,
            user="anna",
            change="version 07aa51c2e9d0b318",
            state=rollout.state,
            reason=rollout.reason,
            failure=rollout.failure,
        )
        return [newest] + [
            RevisionInfo(revision=number, at=now - 86_400, user="ben", change="limit=85 to all", state="complete")
            for number in range(rollout.revision - 1, 0, -1)
        ]

    client = create_autospec(ControllerClient, instance=True)
    client.list_deployments.return_value = [replace(deployment, devices=[]) for deployment in deployments.values()]
    client.get_deployment.side_effect = deployments.__getitem__
    client.get_history.side_effect = get_history
    client.get_device.side_effect = lambda device: DeviceStatus(
        device=device, online=True, accepts=True, deployments=[entry for entry in entries if entry.device == device]
    )
    monkeypatch.setattr(deployments_api, "find_console_client", lambda _directory: client)
    return client


def _create_deployments(now: float, error: str) -> list[DeploymentStatus]:
    def create(
        name: str, to: str, rollout: RolloutStatus, after: Counters, *groups: tuple[int, DeviceState, int, int, str]
    ) -> DeploymentStatus:
        """Each group is a number of devices with their state, desired and reported revision, and reason."""
        rows = [row for count, *row in groups for _ in range(count)]
        devices = [
            DeviceDeployment(
                device=f"pump-{number}",
                deployment=name,
                state=state,
                desired=desired,
                reported=reported,
                detail=detail,
                last_seen_at=now - (23 * 86_400 if state == "offline" else 5),
            )
            for number, (state, desired, reported, detail) in enumerate(rows, 1)
        ]
        return DeploymentStatus(
            name=name,
            revision=rollout.revision - (rollout.state != "complete"),
            targets=[Target(to, "9f" * 32)],
            rollout=rollout,
            states=Counter(entry.state for entry in devices),
            before=Counters(3600, 0, 3600, 3600.0),
            after=after,
            devices=devices,
            undoable_revision=None if rollout.state == "rolled back" else rollout.revision,
        )

    passed = StageStatus(devices=1, passed=1, failed=0, started_at=now - 290, ended_at=now - 166)
    failed = StageStatus(devices=1, passed=0, failed=1, started_at=now - 290, ended_at=now - 220)
    started = StageStatus(devices=1, passed=0, failed=0, started_at=now - 70)
    last = replace(passed, devices=135, passed=135)
    full, healthy = "the disk is full: 16.4 MB are needed and 3.1 MB are free", Counters(190, 0, 188, 190.0)
    paused = RolloutStatus(
        revision=2,
        state="paused",
        reason=f"stage 1 cannot end: pump-1 cannot install it: {full}",
        stages=[started],
        stage_count=2,
    )
    rolled_back = RolloutStatus(
        revision=7,
        state="rolled back",
        reason="revision 7 failed 3 times on pump-1, and revision 6 worked each time",
        failure=f"pump-1: 10 of 10 calls failed (before: 0 of 3,600): {error}",
        stages=[failed],
        stage_count=3,
        rolled_back_to=6,
    )
    running = RolloutStatus(revision=4, state="running", stages=[passed, started], stage_count=3)
    complete = RolloutStatus(
        revision=25, state="complete", stages=[passed, replace(passed, devices=14, passed=14), last], stage_count=3
    )
    return [
        create(
            "boiler",
            "site=north",
            running,
            Counters(190, 3, 187, 190.0),
            (1, "trial", 4, 4, ""),
            (1, "running", 4, 4, ""),
            (18, "waiting", 3, 3, ""),
            (1, "offline", 3, 1, ""),
        ),
        create("door", "pump-1,pump-2", paused, Counters(), (1, "blocked", 2, 1, full), (1, "waiting", 1, 1, "")),
        create(
            "meter",
            "label.kind=pi4",
            rolled_back,
            healthy,
            (1, "running", 6, 6, error),
            (5, "running", 6, 6, ""),
        ),
        create("weather", "all", complete, healthy, (150, "running", 25, 25, ""), (1, "offline", 25, 3, "")),
    ]
