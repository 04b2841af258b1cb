"""The last part of some runs: a device moves to a slow link, and must deliver every row in time and about once.

The seed chooses the link, the brokers and the order of the scenarios. The limits on time and bytes are computed from
the link and the submitted rows alone.
"""

import random
from collections.abc import Callable
from typing import TYPE_CHECKING

from edge_agent.spool.spool import NewBatch, SpoolSettings
from edge_agent.uplink.mqtt_connection import MessageReceived
from edge_agent.uplink.send_window import SendWindowSettings
from edge_agent.uplink.spool_writer import SubmittedBatch
from edgewater.limits import KIB

from .devices import body_of
from .links import Link, LinkConnection

if TYPE_CHECKING:
    from .world import World

BYTES_FACTOR_MAX = 1.2
URGENT_S = 10.0
_STEP_S = 0.25
_RECOVERY_S = 120.0
"""Enough to notice a dead connection and for the longest backoff."""


class SlowLinkRun:
    """Runs the scenarios on the first device of a world that has settled."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._random = generator = random.Random(f"{world.seed} link")
        self._link = Link(
            bytes_per_s=125 * generator.choice((12, 12, 32, 256)),
            round_trip_s=generator.choice((0.1, 1.0, 1.0)),
            hides_progress=generator.random() < 0.25,
            counts_only_packets=generator.random() < 0.25,
        )
        self._device = world.devices[0]
        self._scenario = "connecting"
        self._submitted_bytes = 0
        self._started_at_s = 0.0
        self._problem = ""
        self._bridges_pause_until_s = 0.0
        self._bridges_busy_until_s = 0.0

    def run(self) -> None:
        world = self._world
        device = self._device
        # The others have delivered everything, and a clone would draw the acknowledgements to itself.
        for other in world.devices[1:]:
            other.kill(power=False)
        del world.devices[1:]
        self._wait_for_bridges()
        device.link = self._link
        device.settings = SpoolSettings(compress=False)
        device.window_settings = SendWindowSettings()
        device.brokers = self._random.choice(("mqtt://a", "mqtt://a,mqtt://b"))
        device.commit_interval_s = float(world.seed % 20 < 10)
        scenarios = [self._backlog, self._large_batch, self._large_row, self._late_bridge]
        scenarios += [self._withheld_puback, self._useless_link]
        for scenario in self._random.sample(scenarios, len(scenarios)):
            self._scenario = scenario.__name__.strip("_").replace("_", " ")
            world.note("-- %s on %s to %s", self._scenario, self._link, device.brokers)
            world.device_killed(device, power=False)
            self._wait(lambda: device.sender.status.session_answered, _RECOVERY_S, "no bridge answers")
            self._link.carried_bytes = self._submitted_bytes = 0
            self._started_at_s = world.clock.monotonic_s()
            self._problem = ""
            scenario()
        device.link = None
        world.device_killed(device, power=False)

    # Scenarios

    def _backlog(self) -> None:
        for _ in range(40):
            self._submit(pad=max(KIB, int(self._link.bytes_per_s * 0.7)))
        self._pass_time(self._random.uniform(0.5, 10))
        self._expect_urgent_row(URGENT_S)
        self._expect_delivery()

    def _large_batch(self) -> None:
        self._submit(rows=3500)
        self._pass_time(1)
        self._expect_urgent_row(URGENT_S + 16 * KIB / self._link.bytes_per_s)
        self._expect_delivery()

    def _large_row(self) -> None:
        self._submit()
        self._submit(pad=128 * KIB)
        if self._link.hides_progress or self._link.counts_only_packets:
            # Each attempt lasts twice as long as the one before, so the failed ones add up to less than two rows.
            self._expect_delivery(repeats=2)
        else:
            self._expect_delivery()

    def _late_bridge(self) -> None:
        """A hello has to wait behind a long transfer, and the acknowledgement that it asks for arrives meanwhile."""
        self._submit()
        self._submit(pad=min(128 * KIB, int(21 * self._link.bytes_per_s)))
        self._bridges_pause_until_s = self._world.clock.monotonic_s() + min(6, self._transfer_s)
        self._expect_delivery()

    def _withheld_puback(self) -> None:
        assert isinstance(self._device.connection, LinkConnection)
        self._device.connection.ignores_messages = True
        self._submit(pad=3 * KIB)
        self._expect_delivery(repeats=1)

    def _useless_link(self) -> None:
        self._link.resets_on_batch = True
        self._submit(pad=int(3 * self._link.bytes_per_s))
        sender = self._device.sender
        self._wait(lambda: "no rows were delivered" in sender.status.last_error, _RECOVERY_S, "no problem is reported")
        self._link.resets_on_batch = False
        self._wait(lambda: self._device.is_drained, _RECOVERY_S, "rows are still waiting")
        if sender.status.last_error or sender.delivery.stalled:
            self._fail("the problem is still reported after the repair")

    # Checks

    @property
    def _transfer_s(self) -> float:
        return self._submitted_bytes / self._link.bytes_per_s

    def _expect_urgent_row(self, limit_s: float) -> None:
        self._submit(priority=0)

        def is_acknowledged() -> bool:
            return any(session.priority == 0 and session.acknowledged for session in self._device.spool.active_sessions)

        self._wait(is_acknowledged, limit_s, "a row of priority 0 is still waiting")

    def _expect_delivery(self, repeats: int = 0) -> None:
        limit_s = (1.5 + repeats) * self._transfer_s + (_RECOVERY_S if repeats else URGENT_S)
        self._step()
        elapsed_s = self._world.clock.monotonic_s() - self._started_at_s
        self._wait(lambda: self._device.is_drained, limit_s - elapsed_s, "rows are still waiting")
        factor = self._link.carried_bytes / self._submitted_bytes
        if not repeats:
            # Duplicates may still be queued.
            factor = max(factor, self._device.sender.status.bytes_sent / self._submitted_bytes)
        if factor > BYTES_FACTOR_MAX * (1 + repeats):
            self._fail(f"{factor:.2f} times the rows' bytes were sent")
        if self._problem and not repeats:
            self._fail(f"a working link is reported: {self._problem}")

    def _fail(self, text: str) -> None:
        self._world.checks.violation(f"{self._scenario} at {self._link.bytes_per_s / 125:g} kbit/s: {text}")

    # Time

    def _submit(self, *, rows: int = 1, pad: int = 0, priority: int = 1) -> None:
        self._world.values += 1
        value = self._world.values
        batch = NewBatch("readings", rows, body_of(value, rows, pad), str(value), priority=priority)
        self._submitted_bytes += len(batch.body)
        self._world.checks.rows[value] = rows
        self._device.new.append(SubmittedBatch(value, batch))

    def _wait(self, condition: Callable[[], bool], limit_s: float, failure: str) -> None:
        until_s = self._world.clock.monotonic_s() + limit_s
        while not condition():
            if self._world.clock.monotonic_s() >= until_s:
                self._fail(f"{failure} after {limit_s:.0f} s")
            self._step()

    def _wait_for_bridges(self) -> None:
        """One bridge is enough for a world to settle. The other may still be recovering, and would miss hellos."""
        bridges = self._world.bridges
        self._bridges_busy_until_s = self._world.clock.monotonic_s() + _RECOVERY_S
        self._wait(lambda: all(bridge.is_ready for bridge in bridges), _RECOVERY_S, "a bridge is not ready")
        self._bridges_busy_until_s = 0.0

    def _pass_time(self, seconds: float) -> None:
        for _ in range(round(seconds / _STEP_S)):
            self._step()

    def _step(self) -> None:
        world = self._world
        device = self._device
        world.clock.advance(_STEP_S)
        device.clock.advance(_STEP_S)
        connection = device.connection
        if isinstance(connection, LinkConnection) and connection.open:
            for payload in connection.advance(_STEP_S):
                device.sender.run_once([MessageReceived(connection, payload)])
            if connection.is_broken:
                device.disconnect()
        device.turn()
        self._problem = self._problem or device.sender.status.last_error or device.sender.delivery.stalled
        now_s = world.clock.monotonic_s()
        if world.up:
            self._bridges_busy_until_s = max(self._bridges_busy_until_s, now_s + 1)
        if self._bridges_pause_until_s <= now_s < self._bridges_busy_until_s:
            world.run_bridges(settling=True)
