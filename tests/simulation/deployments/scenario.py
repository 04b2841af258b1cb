"""Draw commands and faults from a seed, and check the invariant whenever the faults stop.

    python -m tests.simulation.deployments.scenario FIRST_SEED COUNT

The invariant: every reachable device runs the code, configuration and secrets that the operator last asked for, or
`status` names the device and the reason. The checks are stricter than that. A device may differ only for a cause that
the scenario has made, and a change may be dropped only if it is broken or a later one has overwritten it.
"""

import itertools
import logging
import random
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import Any

from edgewater.errors import RejectError
from edgewater_server.fleet.controller import changes, views
from edgewater_server.fleet.controller.api_types import ConfigRequest, DeployRequest, RemoveRequest, RollbackRequest
from tests.simulation.deployments import oracle
from tests.simulation.deployments.oracle import CODE, SECRET, UNSET, Asked, Change
from tests.simulation.deployments.world import BAD, STEP_S, SimulatedDevice, World, simulated_world
from tests.support.fakes.controlled_fleet import NAME, build_release, upload

SITES = ("north", "south")
NAMES = ("a", "b", "c", "d")
TRIAL_S = 6.0
SETTLE_S = 3600.0
QUIET_S = 200.0
"""Nothing is left to happen if nothing has changed for this long."""
WEIGHTS = {
    "deploy": 6, "set_value": 8, "unset_value": 1, "remove": 1, "undo": 1, "roll_back": 1, "resume": 1,
    "disconnect": 4, "reconnect": 3, "add_device": 1, "replace_device": 1, "move": 1, "plug_in": 1, "kill_device": 2,
    "damage": 1, "kill_controller": 1, "lose_messages": 1, "settle": 1,
}  # fmt: skip


def is_broken(values: Any) -> bool:
    return any(value == BAD or (isinstance(value, str) and value.startswith("raise")) for value in values)


class Scenario:
    def __init__(self, world: World, generator: random.Random) -> None:
        self.world = world
        self.generator = generator
        self.events: list[str] = []
        self.seen = Counter[str]()
        self.changes: list[Change] = []
        self.ever_disturbed: set[str] = set()
        self.snapshots: dict[int, Asked] = {}
        self._numbers = itertools.count(1)

    # -- the oracle's view ---------------------------------------------------------------------------------------

    def read_history(self) -> dict[int, Any]:
        deployment = self.world.fleet.deployments.get(NAME)
        return {info.revision: info for info in views.list_history(deployment)} if deployment else {}

    def list_changes(self, *states: str) -> list[Change]:
        history = self.read_history()
        return [change for change in self.changes if history[change.revision].state in states]

    @property
    def asked(self) -> Asked:
        return oracle.replay(self.list_changes("running", "paused", "complete"))

    def get_site(self, name: str) -> str:
        return self.world.registry.get_values(name).get("site", "")

    def resolve(self, asked: Asked, name: str) -> Any:
        return oracle.resolve(asked, name, self.get_site(name))

    def record(self, result: Any, entries: Asked, *, replaces_all: bool = False) -> None:
        self.events[-1] += f" {entries} -> revision {result.revision}"
        if not result.changed:
            return
        new = Change(result.revision, entries, replaces_all)
        for old in self.changes:
            # If nothing of the old change is left after the new one, the two may as well be one.
            marked = Change(0, dict.fromkeys(old.entries, old))
            old.may_be_superseded |= old not in oracle.replay([marked, new]).values()
        self.changes.append(new)
        if not self.list_changes("running", "paused"):
            self.snapshots[result.revision] = self.asked

    # -- commands --------------------------------------------------------------------------------------------------

    def choose_target(self) -> str:
        return self.generator.choice(["all", "all", *(f"site={site}" for site in SITES), *self.world.devices])

    def choose_options(self, *, is_bad: bool) -> dict[str, Any]:
        is_now = not is_bad and self.generator.random() < 0.35
        self.events[-1] += " --now" * is_now
        return {"now": is_now, "trial_s": TRIAL_S}

    def deploy(self, target: str = "", code: str = "", **options: Any) -> None:
        is_bad = not code and self.generator.random() < 0.25
        code = code or f"{'raise ' * is_bad}v{next(self._numbers)}"
        target = target or self.choose_target()
        digest, files = build_release(code)
        for item in files.items():
            upload(self.world.fleet.store.files, *item)
        request = DeployRequest(release=digest, to=target, **(options or self.choose_options(is_bad=is_bad)))
        self.record(changes.deploy(self.world.fleet, NAME, "anna", request), {(target, CODE): code})

    def set_value(self, target: str = "", key: str = "", value: Any = None) -> None:
        is_bad = value is None and self.generator.random() < 0.2
        value = value or (BAD if is_bad else str(next(self._numbers)))
        target = target or self.choose_target()
        key = key or self.generator.choice(["limit", "unit", SECRET])
        field: dict[str, Any] = {"secrets" if key == SECRET else "values": {key: value}}
        request = ConfigRequest(to=target, **field, **self.choose_options(is_bad=is_bad))
        self.record(changes.configure(self.world.fleet, NAME, "anna", request), {(target, key): value})

    def unset_value(self) -> None:
        if places := [place for place in self.asked if place[1] != CODE]:
            target, key = self.generator.choice(places)
            request = ConfigRequest(to=target, unset=[key], **self.choose_options(is_bad=False))
            self.record(changes.configure(self.world.fleet, NAME, "anna", request), {(target, key): UNSET})

    def remove(self) -> None:
        target = self.choose_target()
        self.record(changes.remove(self.world.fleet, NAME, "anna", RemoveRequest(target)), {(target, CODE): None})

    def undo(self) -> None:
        last = self.changes[-1]
        standing = self.list_changes("running", "paused", "complete")
        if last.entries and not last.replaces_all and last in standing[1:]:
            self.record(changes.roll_back(self.world.fleet, NAME, "anna", RollbackRequest()), {})
            assert self.read_history()[last.revision].state == "rolled back"

    def roll_back(self) -> None:
        if recent := [number for number in self.snapshots if number > max(self.read_history()) - 10]:
            number = self.generator.choice(recent)
            entries = oracle.roll_back(self.asked, self.snapshots[number])
            result = changes.roll_back(self.world.fleet, NAME, "anna", RollbackRequest(revision=number))
            self.record(result, entries, replaces_all=True)

    def resume(self) -> None:
        if self.list_changes("paused"):
            changes.resume(self.world.fleet, NAME, None, is_console=False)

    # -- faults ----------------------------------------------------------------------------------------------------

    def choose_device(self) -> SimulatedDevice:
        device = self.generator.choice(list(self.world.devices.values()))
        self.events[-1] += f" {device.name}"
        self.disturb(device.name)
        return device

    def disturb(self, name: str) -> None:
        self.ever_disturbed.add(name)
        for change in self.list_changes("running", "paused"):
            change.disturbed.add(name)

    def disconnect(self) -> None:
        self.choose_device().set_connected(False)

    def reconnect(self) -> None:
        self.choose_device().set_connected(True)

    def add_device(self) -> None:
        if unused := [name for name in NAMES if name not in self.world.devices]:
            self.world.move(unused[0], self.generator.choice(SITES))
            self.world.install(unused[0])

    def replace_device(self) -> None:
        spare = self.world.install(self.choose_device().name)
        spare.has_sensor = self.generator.random() < 0.3
        self.events[-1] += "" if spare.has_sensor else " without its sensor"

    def plug_in(self) -> None:
        self.choose_device().has_sensor = True

    def move(self) -> None:
        self.world.move(self.choose_device().name, site := self.generator.choice(SITES))
        self.events[-1] += f" to {site}"

    def kill_device(self) -> None:
        self.choose_device().restart()

    def damage(self) -> None:
        device = self.choose_device()
        pattern = self.generator.choice(["state.json*", "releases/*/boiler.py", "blobs/*"])
        self.events[-1] += f" {pattern}"
        for path in (device.folder / "deployments").glob(pattern):
            path.write_text("syntax error")
        device.restart()

    def kill_controller(self) -> None:
        self.world.kill_controller()

    def lose_messages(self) -> None:
        self.world.loss = self.generator.choice([0.0, 0.3])

    # -- running and checking --------------------------------------------------------------------------------------

    def play(self, count: int) -> None:
        for action in self.generator.choices(list(WEIGHTS), list(WEIGHTS.values()), k=count):
            self.do(action)
            self.wait(self.generator.choice([0, 0, 2, 6, 20, 60, 200]))

    def do(self, action: str, *arguments: Any, **options: Any) -> None:
        self.events.append(f"{self.world.clock.monotonic_s():6.0f} s {action}")
        try:
            getattr(self, action)(*arguments, **options)
        except RejectError as error:
            raise AssertionError(f"a valid command was refused: {error}") from error

    def wait(self, seconds: float) -> None:
        completed = oracle.replay(self.list_changes("complete"))
        for name, device in self.world.devices.items():
            content = self.resolve(completed, name)
            # A spare that has never run anything has no say in a change for a deployment that works elsewhere.
            is_spare = content is not None and not device.current_revision
            has_fault = not (device.connected and (device.has_sensor or is_spare))
            if has_fault or (content and is_broken([content[0], *content[1].values()])):
                self.disturb(name)
        for _ in range(int(seconds / STEP_S)):
            self.world.step()

    def wait_until_quiet(self) -> None:
        quiet_s, last = 0.0, None
        for _ in range(int(SETTLE_S / 20)):
            self.wait(20)
            rows = self.read_status().devices
            now = ([(row.state, row.desired, row.reported) for row in rows], self.read_history())
            is_busy = any(row.state in ("updating", "trial") or self.is_retrying(row) for row in rows)
            quiet_s = 0.0 if is_busy or now != last else quiet_s + 20
            if quiet_s >= QUIET_S:
                return
            last = now

    def is_retrying(self, row: Any) -> bool:
        return row.state in ("failed", "inconclusive") and row.reported is None and not self.must_fail(row.device)

    def must_fail(self, name: str) -> bool:
        content = self.resolve(self.asked, name)
        return bool(content) and is_broken([content[0], *content[1].values()])

    def read_status(self) -> Any:
        return views.describe_deployment(self.world.fleet, self.world.fleet.deployments[NAME])

    def stop_faults(self, *, stays_offline: str = "") -> None:
        self.world.loss = 0.0
        for name, device in self.world.devices.items():
            device.has_sensor = True
            device.set_connected(name != stays_offline)
        self.wait_until_quiet()

    def settle(self) -> None:
        """Stop the faults, except that one device may stay away, and check the invariant."""
        absent = self.generator.choice(["", *self.world.devices])
        self.events[-1] += f" without {absent}" * bool(absent)
        self.stop_faults(stays_offline=absent)
        for _ in self.world.devices:  # Each device may cause one pause.
            if not self.list_changes("paused"):
                break
            assert any("is paused" in text for text in self.world.list_problems())
            self.seen["paused"] += 1
            self.resume()
            self.wait_until_quiet()
        self.check_history()
        self.check_devices()

    def check_history(self) -> None:
        history = self.read_history()
        for change in self.changes:
            info = history[change.revision]
            self.seen[info.state] += 1
            if not change.replaces_all and is_broken(change.entries.values()):
                stages = self.world.fleet.deployments[NAME].revisions[change.revision].rollout.stages
                assert not any(stage.count("passed") for stage in stages), f"revision {change.revision} has passed"
            if info.state == "superseded":
                assert change.may_be_superseded, f"revision {change.revision} was lost to a later one"
            elif info.state == "rolled back" and not info.reason.startswith("undone"):
                has_cause = is_broken(change.entries.values()) or info.failure.partition(":")[0] in change.disturbed
                # An unset can uncover a bad value, and code can reach a device that has one.
                has_cause = has_cause or any(BAD in other.entries.values() for other in self.list_changes("complete"))
                assert has_cause, f"revision {change.revision} has shared the fate of another: {info.failure}"

    def check_devices(self) -> None:
        asked = self.asked
        rows = {row.device: row for row in self.read_status().devices}
        problems = " ".join(self.world.list_problems())
        for name, device in self.world.devices.items():
            if not device.connected or device.supervisor.content == self.resolve(asked, name):
                continue
            row = rows[name]
            found = f"{name} runs {device.supervisor.content}, not {self.resolve(asked, name)}: {row}"
            if row.state == "waiting" and self.must_fail(name) and "is paused" in problems:
                continue  # A broken change without a verdict must not go further.
            assert row.state in ("failed", "inconclusive"), found
            assert row.detail, found
            assert f"{name} (" in problems or f"{name} has no verdict" in problems, f"status does not name it: {found}"
            # A device that has something to fall back on keeps its verdict, even if a fault of its own has caused it.
            assert self.must_fail(name) or (row.reported is not None and name in self.ever_disturbed), found
            self.seen["named"] += 1

    def lose_and_restore(self) -> None:
        """Restore a backup that lacks some changes. Nothing may go back, and repeating them must converge."""
        self.stop_faults()
        if self.list_changes("running", "paused") or any(map(self.must_fail, self.world.devices)):
            return
        self.world.back_up()
        kept = len(self.changes)
        actions = ["deploy", "set_value", "unset_value", "remove", "move", "move"]
        for action in self.generator.choices(actions, k=self.generator.randint(1, 3)):
            self.do(action)
            self.stop_faults()
        if self.list_changes("running", "paused") or any(row.detail for row in self.read_status().devices):
            return
        lost = [change for change in self.list_changes("complete") if change in self.changes[kept:]]
        sites = {name: self.get_site(name) for name in self.world.devices}
        before = {name: device.supervisor.content for name, device in self.world.devices.items()}
        self.events.append("the server is restored")
        self.world.restore()
        del self.changes[kept:]
        self.snapshots.clear()
        self.check_nothing_goes_back(before)
        self.repeat(lost, sites)

    def check_nothing_goes_back(self, before: dict[str, Any]) -> None:
        self.do("set_value", "all", "added", "1")
        self.stop_faults()
        rows = {row.device: row for row in self.read_status().devices}
        for name, device in self.world.devices.items():
            content = device.supervisor.content
            others = content and (content[0], {key: value for key, value in content[1].items() if key != "added"})
            assert others == before[name], f"{name} has gone back from {before[name]} to {content}"
            if content != self.resolve(self.asked, name):
                assert rows[name].state == "unknown revision", rows[name]
                assert f"{name} (" in " ".join(self.world.list_problems())
                assert name in self.read_status().rollout.reason, "the rollout is called complete"
                self.seen["left alone"] += 1

    def repeat(self, lost: list[Change], sites: dict[str, str]) -> None:
        for name, site in sites.items():
            self.world.move(name, site)
        if self.generator.random() < 0.3:
            self.do("deploy", "all", "v0", now=True, overwrite=True)
            return
        for change in lost:
            (((target, key), value),) = change.entries.items()
            if key != CODE and value is not UNSET:
                self.do("set_value", target, key, value)
            elif key != CODE:
                request = ConfigRequest(to=target, unset=[key], now=True)
                self.record(changes.configure(self.world.fleet, NAME, "anna", request), change.entries)
            elif value is None:
                self.record(changes.remove(self.world.fleet, NAME, "anna", RemoveRequest(target)), change.entries)
            else:
                self.do("deploy", target, value)
            self.stop_faults()


def run_scenario(folder: Path, seed: int) -> Counter[str]:
    """Run one seed, and return how often it has met each outcome. A failure lists the events."""
    generator = random.Random(seed)
    with simulated_world(folder, generator) as world:
        scenario = Scenario(world, generator)
        try:
            for _ in range(generator.randint(1, 3)):
                scenario.add_device()
            scenario.wait(10)
            scenario.do("deploy", "all", "v0")
            scenario.play(generator.randint(5, 25))
            scenario.do("settle")
            if generator.random() < 0.5:
                scenario.do("lose_and_restore")
                scenario.do("settle")
        except BaseException as error:
            history = [f"{info.revision} {info.state} {info.reason}" for info in scenario.read_history().values()]
            error.add_note("\n".join([f"seed {seed}:", *scenario.events, *reversed(history)]))
            raise
    return scenario.seen


def main(first_seed: int, count: int) -> int:
    logging.disable(logging.ERROR)
    seen, failures = Counter[str](), 0
    for seed in range(first_seed, first_seed + count):
        with tempfile.TemporaryDirectory(prefix="edgewater-model-") as folder:
            try:
                seen += run_scenario(Path(folder), seed)
            except AssertionError as error:
                failures += 1
                print(error, *error.__notes__, sep="\n", end="\n\n", flush=True)
    print(f"{count} seeds, {failures} failed; outcomes: {dict(seen)}")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
