"""Power cuts of a whole site double nothing, and with default settings they lose no acknowledged message.

    pytest tests/faults/power/test_site_cuts.py -m "not extended"   the three cuts of CI
    pytest tests/faults/power/test_site_cuts.py -m extended         two more, and twenty cuts in two cases

`up --unattended` runs on a loop-mounted ext4, with four sensors, a function, a job and an alarm with a file receiver.
Ten of the twenty cuts have `sync_before_ack = false`. Without root or a loop device, the tests are skipped.

A cut kills the site's processes, shuts the file system down without flushing it, and mounts it again. Before the
shutdown, `loop_disk.py` asks the kernel whether the file system is on the test's own image. The seed chooses the cuts.
For one during maintenance or recovery, the test waits until a process has frozen at a crash point.

The sensors and the function send each number once, and keep ledgers outside the disk. After each full recovery:

- No row is doubled, and every row that a query has shown is still there.
- By default, every acknowledged message is stored. Without `sync_before_ack`, and for the function, only the last ones
  before a cut may be missing. Any message with QoS 0 may be missing.
- The job's tables equal a recomputation, and the receiver's file has each alarm, with one `id` for each event.

At the end, `edgewater repair` must find no damage.

Limits: a cut falls between system calls, so torn writes are left to the simulated disks in this folder. The boot id
stays the same, and the site is too young for retention and vacuum.
"""

import random
from enum import Enum
from typing import NamedTuple

import pytest

from tests.faults.power.site_checks import check_site
from tests.faults.power.site_ledger import MayLose
from tests.faults.power.site_workload import Site, run_site
from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.required import requires
from tests.support.wait import DEADLINE_S, until

pytestmark = pytest.mark.timeout(1200)


class Phase(Enum):
    TRAFFIC = "traffic"
    MAINTENANCE = "maintenance"
    RECOVERY = "recovery"


class Cut(NamedTuple):
    """A cut comes while a process stands at the crash point `point`, or without one after some messages."""

    phase: Phase
    point: str = ""


COMPACTION_POINTS = ("lake.compact.after_write", "lake.compact.after_decide", "lake.compact.after_apply")
MAINTENANCE_POINTS = (
    *COMPACTION_POINTS,
    "lake.checkpoint.after_link",
    "lake.delta_checkpoint.before_sync",
    "log.roll.created",
    "log.seal.after_rename",
    "bridge.checkpoint.after",
    "bridge.checkpoint.deleted",
)
DELIVERY_POINTS = (
    "mqtt.journal.write.after",
    "mapping_outbox.save.after",
    "lake.decide.after_link",
    "mapping.append.before",
    "mapping.append.after",
    "mapping.puback.after",
    "log.sync.before",
    "log.acknowledge.before",
    "agent.recent.after_append",
    "agent.trim.before_commit",
)
RECOVERY_POINTS = (
    "log.recover.read",
    "bridge.take_up.after",
    "worker.take_up.after",
    "agent.hello.after",
    "agent.recent.before_replace",
    "agent.spool.after_commit",
    "mapping_outbox.save.before",
    "mapping_outbox.save.after",
    "mapping.append.before",
    "mapping.append.after",
    "mapping.puback.after",
)
"""These are armed before the boot, so the mapping stops at the first rows that it resends or replays."""
CASES = 2


def plan_cuts(seed: int) -> list[list[Cut]]:
    """Return the cuts of each case. The seed draws their points from the lists, without repeating one."""
    rng = random.Random(seed)

    def shuffle_cuts(phase, points):
        while True:
            for point in rng.sample(points, len(points)):
                yield Cut(phase, point)

    anywhere = shuffle_cuts(Phase.TRAFFIC, [""])
    delivery = shuffle_cuts(Phase.TRAFFIC, DELIVERY_POINTS)
    maintenance = shuffle_cuts(Phase.MAINTENANCE, MAINTENANCE_POINTS)
    recovery = shuffle_cuts(Phase.RECOVERY, RECOVERY_POINTS)

    cases = []
    for _ in range(CASES):
        sources = rng.sample([anywhere, delivery, maintenance] * 2, 6)
        for _ in range(4):
            sources.insert(rng.randint(1, len(sources)), recovery)
        cases.append([next(source) for source in sources])
    return cases


def boot_and_check(site: Site, *, commits_often: bool = False) -> None:
    sent = {device: ledger.last_sent for device, ledger in site.read_ledgers().items()}
    site.boot(commits_often=commits_often)
    check_site(site, sent)


def boot_and_cut(site: Site, cut: Cut, rng: random.Random) -> None:
    if cut.phase is Phase.RECOVERY:
        site.arm(cut.point)
        site.boot()
    else:
        boot_and_check(site, commits_often=cut.point.startswith("lake."))
        site.wait_for_messages(rng.randint(1, 15))
        site.arm(cut.point)

    if cut.point:
        until(site.is_frozen, 2 * DEADLINE_S, f"a process at {cut.point}")
    site.cut_power()
    print(f"cut the power during {cut.phase.value} at {cut.point or 'no particular point'}")
    print(f"count: 1 power cuts of a site during {cut.phase.value}")


def run_cuts(folder, cuts: list[Cut], rng: random.Random, *, sync_before_ack: bool) -> None:
    requires("loop-disk")
    with run_site(folder, sync_before_ack=sync_before_ack) as site:
        for cut in cuts:
            boot_and_cut(site, cut, rng)
        boot_and_check(site)

        for sensor in site.sensors:
            sensor.stop()
        assert site.up.interrupt() == 0
        repair = run(edgewater("repair", "--dir", site.up.directory))
        assert repair.stdout.startswith("no damage remains"), repair.stdout + repair.stderr
        print_counts(site, "by default" if sync_before_ack else "without sync_before_ack")


def print_counts(site: Site, mode: str) -> None:
    for sensor in site.sensors:
        ledger = sensor.ledger
        if ledger.may_lose is not MayLose.ANYTHING:
            newest = max(ledger.seen)
            acknowledged = {number for number in ledger.list_acknowledged() if number <= newest}
            print(f"count: {len(acknowledged)} messages acknowledged {mode}")
            print(f"count: {len(acknowledged - ledger.seen)} messages lost {mode}")


def test_cuts_with_default_settings_lose_and_double_nothing(tmp_path, seed):
    rng = random.Random(seed)
    cuts = [
        Cut(Phase.MAINTENANCE, rng.choice(COMPACTION_POINTS)),
        Cut(Phase.RECOVERY, "mapping.append.after"),
        Cut(Phase.TRAFFIC),
    ]
    run_cuts(tmp_path, cuts, rng, sync_before_ack=True)


@pytest.mark.extended
def test_cuts_without_sync_before_ack_double_nothing(tmp_path, seed):
    rng = random.Random(seed)
    cuts = [Cut(Phase.TRAFFIC, "mapping.append.after"), Cut(Phase.RECOVERY, rng.choice(RECOVERY_POINTS))]
    run_cuts(tmp_path, cuts, rng, sync_before_ack=False)


@pytest.mark.extended
@pytest.mark.parametrize("case", range(CASES))
def test_twenty_cuts_keep_the_guarantees(tmp_path, seed, case):
    cuts = plan_cuts(seed)[case]
    run_cuts(tmp_path, cuts, random.Random(f"{seed}/{case}"), sync_before_ack=case % 2 == 0)
