"""Run a range of seeds, and print a short list of operations for each seed that fails."""

import argparse
import logging
import sys
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from dataclasses import replace
from functools import partial

from tests.simulation.lake_transaction.sabotages import edited

from . import operations as op
from .job_life import JobLifeModel
from .job_life_scenarios import generate_job_life
from .model import Model, run_scenario
from .retention_scenarios import generate_forgetting_scenario, generate_retention_scenario
from .sabotages import RETENTION_SABOTAGES, SABOTAGES
from .scenarios import generate_scenario
from .stored_step_scenarios import generate_stored_step_scenario


def main() -> int:
    sabotages = SABOTAGES | RETENTION_SABOTAGES
    parser = argparse.ArgumentParser(prog="python -m tests.property.derived", description=__doc__)
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds to run")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--shrink-s", type=float, default=60.0, help="the time for shrinking each failure")
    parser.add_argument("--sabotage", choices=sabotages, help="break the product, and stop at the first failure")
    parser.add_argument("--retention", action="store_true", help="use the scenarios about retention and edits")
    parser.add_argument("--forget", action="store_true", help="use the scenarios about steps with forget=")
    parser.add_argument("--stored", action="store_true", help="use the scenarios about steps with stored=True")
    parser.add_argument("--life", action="store_true", help="use the scenarios about a job's edits and reruns")
    parser.add_argument("--timezone", default="UTC", help="the zone in which the tables are read")
    arguments = parser.parse_args()
    generate = generate_scenario
    if arguments.retention or arguments.sabotage in RETENTION_SABOTAGES:
        generate = generate_retention_scenario
    if arguments.forget:
        generate = generate_forgetting_scenario
    if arguments.stored:
        generate = generate_stored_step_scenario
    model_class = Model
    if arguments.life:
        generate, model_class = generate_job_life, JobLifeModel

    run = partial(run_scenario, timezone=arguments.timezone, model_class=model_class)

    logging.disable(logging.WARNING)
    outcomes: Counter[str] = Counter()
    failed = []
    started_s = time.process_time()
    with edited(sabotages[arguments.sabotage].edits) if arguments.sabotage else nullcontext():
        for seed in range(arguments.first, arguments.first + arguments.seeds):
            outcomes["seeds"] += 1
            operations = generate(seed)
            try:
                outcomes += run(operations)
            except Exception as error:  # noqa: BLE001 - any error of the product fails the seed
                failed.append(seed)
                operations, last_error = shrink(operations, error, time.monotonic() + arguments.shrink_s, run)
                print(f"seed {seed} fails:", *operations, sep="\n    ")
                print(*traceback.format_exception(last_error, limit=-4), sep="", flush=True)
                if arguments.sabotage:
                    break
    print(f"{dict(outcomes)}; {(time.process_time() - started_s) / outcomes['seeds']:.2f} CPU seconds per seed")
    print(f"failed seeds: {failed}" if failed else "all seeds passed")
    return int(bool(failed))


def shrink(
    operations: list[op.Operation], error: Exception, deadline_s: float, run: Callable[[list[op.Operation]], object]
) -> tuple[list[op.Operation], Exception]:
    """Return a simpler list that fails in the same way, and its error."""
    for index in reversed(range(len(operations))):
        is_simpler = True
        while is_simpler and index < len(operations):
            is_simpler = False
            for simpler in _simplify(operations[index]):
                if time.monotonic() > deadline_s:
                    return operations, error
                candidate = [*operations[:index], *simpler, *operations[index + 1 :]]
                try:
                    run(candidate)
                except Exception as other:  # noqa: BLE001 - compared with the first error
                    if type(other) is type(error) and str(other)[:16] == str(error)[:16]:
                        operations, error, is_simpler = candidate, other, bool(simpler)
                        break
    return operations, error


def _simplify(operation: op.Operation) -> Iterator[list[op.Operation]]:
    yield []
    if isinstance(operation, op.Send) and (half := len(operation.rows) // 2):
        yield [replace(operation, rows=operation.rows[:half])]
        yield [replace(operation, rows=operation.rows[half:])]
    elif isinstance(operation, op.Deploy) and len(operation.tables) > 1:
        yield [replace(operation, tables=operation.tables[:-1])]
        yield [replace(operation, tables=operation.tables[1:])]
    elif isinstance(operation, op.Step) and operation != op.Step(operation.engine):
        yield [op.Step(operation.engine)]


if __name__ == "__main__":
    sys.exit(main())
