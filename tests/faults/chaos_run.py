"""Run the chaos and back-pressure scenarios from start to finish, for the tests and for `make chaos`.

python -m tests.faults.chaos_run --minutes 30 --seed 7 --services real
"""

import argparse
import random
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

import pytest

import lake
from edgewater.limits import BATCH_BYTES_MAX
from tests.faults.back_pressure import BUFFER_BYTES_MAX, LAKE_DISK, OPTIONS, Peaks, stall_lake_and_log
from tests.faults.chain import FUNCTION, Chain, running_chain
from tests.faults.chaos import Chaos, chaos_chain, clock_jumps
from tests.support.faults.chaos_checker import JOB, end_violations, log_facts
from tests.support.faults.chaos_disk import small_disk
from tests.support.faults.chaos_pictures import count_pictures, picture_violations
from tests.support.faults.chaos_reader import SnapshotReader
from tests.support.required import requires
from tests.support.services.servers import Services, embedded_services, real_services
from tests.support.wait import DEADLINE_S, until

DEVICES = [f"dev-{n}" for n in range(6)]
LOUD_DEVICES = [f"loud-{n}" for n in range(8)]
LOUD = Path(__file__).with_name("loud_rows.py")
PICTURES = Path(__file__).with_name("picture_rows.py")
PAUSE_S = {"embedded": 0.25, "real": 0.6}
_SETTLE_S = 2 * DEADLINE_S
_DRAIN_S = 5 * DEADLINE_S


@dataclass(frozen=True, slots=True)
class ChaosResult:
    """The summary and the counts of one chaos run."""

    text: str
    faults: int
    snapshots: int


def chaos(
    services: Services,
    directory: Path,
    seed: int,
    *,
    faults: int = 0,
    for_s: float = 0.0,
    snapshots: int = 0,
    pictures: int = 0,
    devices: list[str] = DEVICES,
) -> ChaosResult:
    """Inject faults until `faults`, `for_s` and `snapshots` are all reached, then compare spools, log and lake.

    With `pictures`, the devices also send pictures and waveforms, and the faults last until the lake has that many.
    An AssertionError includes the seed and the faults in order.
    """
    print(f"\n{services.kind}: chaos with seed {seed} (EDGEWATER_SEED={seed} repeats the faults)", flush=True)
    if seed % 2:
        lake.open(directory / "lake", create=True).close()  # Unlike a worker's, this lake stores its minutes.
    with (
        chaos_chain(services, directory, devices, PICTURES if pictures else FUNCTION) as (chain, links),
        SnapshotReader(chain.lake, directory, interval_s=0.1) as reader,
    ):
        injector = Chaos(chain, links, random.Random(seed), reader, pause_s=PAUSE_S[services.kind])
        try:
            until(lambda: (chain.revive(), reader.report.rows > 0)[1], _SETTLE_S, "the first rows")
            injector.play(faults, for_s, snapshots, lambda: not pictures or count_pictures(chain.lake) >= pictures)
            chain.drain(_DRAIN_S)
            comparison = chain.wait_for_lake(_SETTLE_S)
            assert comparison.equal, comparison
            assert not (missing := chain.list_missing_rows()), missing
            until(
                lambda: (chain.revive(), _has_lake_caught_up(chain, services))[1],
                _SETTLE_S,
                "the lake to be at the log's end",
            )
            spools = dict(zip(devices, chain.spools(), strict=True))
            end = end_violations(spools, chain.lake, log_facts(services.bootstrap_servers))
            assert not end.violations, end.violations
            if pictures:
                assert not (violations := picture_violations(spools.values(), chain.lake)), violations
            injector.count_clock_faults(clock_jumps(chain.lake))
        except BaseException as error:
            tails = [
                f"{name}:\n{product.tail()[-1500:]}"
                for name, product in (*chain.products.items(), *chain.others.items())
            ]
            error.add_note("\n".join([f"seed {seed}; faults, in their order:", *injector.events[-400:], *tails]))
            raise
        report = reader.report
    kinds = ", ".join(f"{name} {count}" for name, count in sorted(injector.counts.items()))
    text = (
        f"{services.kind}, seed {seed}: {injector.faults} faults injected ({kinds}; "
        f"{len(injector.events) - injector.faults} "
        f"others had no effect); {report}; {end.accepted} rows of {len(devices)} devices accepted, {end.landed_once} "
        f"landed once: {comparison.missing} lost, {comparison.doubled} doubled, {len(end.violations)} violations"
    )
    if pictures:
        text += f"; {count_pictures(chain.lake)} pictures and waveforms landed once with their digests"
    return ChaosResult(text, injector.faults, report.snapshots)


def _has_lake_caught_up(chain: Chain, services: Services) -> bool:
    facts = log_facts(services.bootstrap_servers)
    with lake.open(chain.lake) as data_lake:
        return all(data_lake._commits.read_position(JOB, number).offset >= end for number, end in facts.ends.items())


def back_pressure(services: Services, directory: Path, for_s: float) -> tuple[str, Peaks]:
    """Make the lake refuse writes for `for_s` seconds and pause the log for half of that. No row may be lost.

    Return a summary and the memory peaks.
    """
    requires("small-disk")
    with (
        small_disk(directory / "lake", LAKE_DISK),
        running_chain(services, directory, LOUD_DEVICES, options=OPTIONS, function=LOUD) as chain,
    ):
        until(lambda: chain.accepted_rows() > 1000, _SETTLE_S, "the first rows")
        peaks, waiting = stall_lake_and_log(chain, services, for_s)
        chain.drain(_DRAIN_S)
        comparison = chain.wait_for_lake(_SETTLE_S)
        assert comparison.equal, comparison
        assert not (missing := chain.list_missing_rows()), missing
    assert peaks.buffer_bytes <= BUFFER_BYTES_MAX + BATCH_BYTES_MAX, "the buffer is over by more than one message"
    figures = (
        f"{services.kind}: lake refused writes for {for_s:g} s under load, the log stood still for half of it: "
        f"{waiting} batches waited in spools; peak PSS in MiB: {peaks}; {comparison.accepted} rows accepted, "
        f"{comparison.landed_once} landed once"
    )
    return figures, peaks


def main(arguments: list[str]) -> int:
    """Run both scenarios for the duration given on the command line."""
    parser = argparse.ArgumentParser(description="Random chaos for some minutes, then a lake that stands still.")
    parser.add_argument("--minutes", type=float, default=5)
    parser.add_argument("--seed", type=int, default=None, help="repeats the faults of a run; without it a new one")
    parser.add_argument("--services", choices=("embedded", "real"), default="embedded")
    options = parser.parse_args(arguments)
    seed = random.SystemRandom().randrange(2**32) if options.seed is None else options.seed
    start = embedded_services if options.services == "embedded" else real_services
    with tempfile.TemporaryDirectory(prefix="edgewater-chaos-") as directory:
        for name in ("chaos", "standing"):
            (Path(directory) / name).mkdir()
        with start(Path(directory) / "chaos") as services:
            print(chaos(services, Path(directory) / "chaos", seed, for_s=options.minutes * 60).text, flush=True)
        # This takes ten minutes with `--minutes 30`. It uses the embedded log, which is a single process that can be
        # paused.
        with embedded_services(Path(directory) / "standing") as services:
            try:
                figures, peaks = back_pressure(services, Path(directory) / "standing", max(60.0, options.minutes * 20))
                print(figures, flush=True)
                assert not peaks.list_over_bound(), peaks.list_over_bound()
            except pytest.skip.Exception as reason:
                print(f"not tried, a lake that refuses writes: {reason}")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
