"""Fuzz the named targets, or all of them, for some minutes in total. `make fuzz MINUTES=10 SEED=7` runs this.

    python -m tests.faults.fuzz --minutes 10 --seed 7 [TARGET...]

Each target runs in its own process, so that an input that crashes a C library or hangs is recorded too. A failing input
is saved in `corpus/` as `found-...`, where the tests replay it from then on, and the exit status is 1. `--keep` also
saves short inputs that reached a new outcome.
"""

import argparse
import logging
import mmap
import os
import random
import signal
import sys
import traceback
from collections.abc import Callable

from . import broker_targets, device_targets, format_targets, log_targets, text_targets
from .engine import (
    INPUT_BYTES_MAX,
    KEPT_BYTES_MAX,
    FuzzFailure,
    Target,
    explore,
    load_corpus,
    run_input,
    save_to_corpus,
)

TARGETS = {
    target.name: target
    for module in (broker_targets, device_targets, format_targets, log_targets, text_targets)
    for target in module.TARGETS
}
_HANGS_S = 20.0
"""The CPU time after which one input counts as a hang."""
_SIZE_BYTES = 4


def _input_recorder(memory: mmap.mmap) -> Callable[[bytes], None]:
    """Return a function that copies each input to shared memory and starts a timer that kills the process on a hang."""

    def record_input(data: bytes) -> None:
        data = data[:INPUT_BYTES_MAX]
        memory[_SIZE_BYTES : _SIZE_BYTES + len(data)] = data
        memory[:_SIZE_BYTES] = len(data).to_bytes(_SIZE_BYTES, "little")
        signal.setitimer(signal.ITIMER_PROF, _HANGS_S)

    return record_input


def _fuzz_target(target: Target, seconds: float, seed: int, memory: mmap.mmap, keep: int) -> int:
    """Fuzz one target in the child process and return its exit status."""
    try:
        tried, outcomes = explore(target, seconds, seed, _input_recorder(memory))
    except FuzzFailure as failure:
        print(f"FOUND    {failure}", flush=True)
        return 1
    corpus_outcomes = {run_input(target, data) for data in load_corpus(target)}
    new = sorted((data for outcome, data in outcomes.items() if outcome not in corpus_outcomes), key=len)
    for data in [candidate for candidate in new if len(candidate) <= KEPT_BYTES_MAX][:keep]:
        save_to_corpus(target, data, "led")
    print(f"{target.name:<18} {tried:>9,} inputs, {len(outcomes):>4} places, {len(new)} of them new", flush=True)
    return 0


def _fuzz_in_child(target: Target, seconds: float, seed: int, keep: int) -> int:
    """Fuzz a target in a forked child, which avoids repeating slow imports. Return 1 if it found a failure."""
    memory = mmap.mmap(-1, _SIZE_BYTES + INPUT_BYTES_MAX)
    child = os.fork()
    if not child:
        status = 70
        try:
            status = _fuzz_target(target, seconds, seed, memory, keep)
        except BaseException:  # noqa: BLE001 - this process ends here, whatever it is
            traceback.print_exc()
        finally:
            os._exit(status)
    _, wait_status = os.waitpid(child, 0)
    status = os.waitstatus_to_exitcode(wait_status)
    if status in (0, 1):
        return status
    size = int.from_bytes(memory[:_SIZE_BYTES], "little")
    path = save_to_corpus(target, memory[_SIZE_BYTES : _SIZE_BYTES + size], "found")
    print(f"FOUND    target {target.name}: its process ended with {status}; the input is {path}", flush=True)
    return 1


def main() -> int:
    parser = argparse.ArgumentParser(prog="make fuzz", description="Damaged inputs for everything that reads.")
    parser.add_argument("targets", nargs="*", choices=[*TARGETS, []], metavar="TARGET", help=", ".join(TARGETS))
    parser.add_argument("--minutes", type=float, default=5, help="for all targets together (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=None, help="the same one tries the same inputs")
    parser.add_argument("--keep", type=int, default=0, metavar="N", help="keep N inputs of each that led somewhere new")
    arguments = parser.parse_args()
    chosen = [TARGETS[name] for name in arguments.targets or TARGETS]
    seed = random.randrange(1 << 32) if arguments.seed is None else arguments.seed
    logging.disable(logging.CRITICAL)
    print(f"seed {seed}", flush=True)
    seconds = arguments.minutes * 60 / len(chosen)
    failures = sum([_fuzz_in_child(target, seconds, seed, arguments.keep) for target in chosen])
    print(f"{failures} findings" if failures else "nothing found")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
