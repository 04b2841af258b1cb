"""The commands `edgewater shards status|add-partitions|move|balance|finish`.

The commands write a new shard table, and the bridges then move the shards.

Guarantees: a change is a single record, so after a crash the log has either the old table or the new one. If two users
write the same table number, one of them gets an error. `add-partitions` creates the partitions before it writes the
table that uses them, and is safe to repeat.

Limits: the log has at most PARTITIONS_MAX partitions. Waiting for the bridges stops after `--timeout-s`.
"""

import argparse
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from edgewater import limits
from edgewater.cli.parser import parse_wait
from edgewater.errors import LimitError, RetryError, SettingsError, StopError, quote_value
from edgewater.protocol.shard_tables import PARTITIONS_MAX, ShardTable, next_shard_table, spread_to_new_partitions
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.text.escaping import escape_lines
from edgewater.text.plurals import count_of
from edgewater.text.tables import align_columns
from stream_jobs.ingest.bridge.shards.rebalance_plan import RATIO_MAX, compute_imbalance, plan_rebalance
from stream_jobs.kafka.log_address import add_log_options, resolve_log_connection
from stream_jobs.shard_sets import parse_shards

if TYPE_CHECKING:
    from stream_jobs.ingest.bridge.shards.current_placement import CurrentPlacement
    from stream_jobs.kafka.client import LogClient, LogProducer

_POLL_S = 0.5
_TIMEOUT_S = 300.0


def add_shards_commands(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands of `edgewater shards`."""
    commands = parser.add_subparsers(dest="shards_command", metavar="COMMAND", required=True)
    _add_subcommand(
        commands,
        "status",
        _run_status,
        "show each partition's shards and load",
        "Show the current shard table, pending moves, and each partition's load, sampled from its last records.",
        "edgewater shards status",
    )
    add = _add_subcommand(
        commands,
        "add-partitions",
        _run_add_partitions,
        "give the log more partitions",
        "Grow the log from n to N partitions. Consistent hashing moves about (N - n)/N of the shards to the new "
        "partitions, and no other shard moves. Partitions cannot be removed.",
        "edgewater shards add-partitions 6 --dry-run\n  edgewater shards add-partitions 6",
    )
    add.add_argument("partitions", type=int, metavar="N", help=f"total number of partitions, at most {PARTITIONS_MAX}")
    move = _add_subcommand(
        commands,
        "move",
        _run_move,
        "move some shards to a partition",
        "Move shards to a partition, whatever their load.",
        "edgewater shards move 17 --to 2\n  edgewater shards move 0-31,40 --to 5",
    )
    move.add_argument("shards", metavar="SHARD[-SHARD]", help="shards, for instance 17 or 0-31,40")
    move.add_argument("--to", type=int, required=True, metavar="PARTITION", help="the partition that gets them")
    balance = _add_subcommand(
        commands,
        "balance",
        _run_balance,
        "balance the load across partitions",
        "Move as few shards as needed to bring the busiest partition below --ratio-max, based on the current load.",
        "edgewater shards balance --dry-run\n  edgewater shards balance --weights 1,1,2,2",
    )
    balance.add_argument(
        "--weights", default="", metavar="W,W,...", help="weight of each partition, in order (default: equal)"
    )
    balance.add_argument(
        "--ratio-max",
        type=float,
        default=RATIO_MAX,
        metavar="R",
        help=f"maximum ratio of a partition's load to its fair share (default: {RATIO_MAX})",
    )
    _add_subcommand(
        commands,
        "finish",
        _run_finish,
        "complete the moves that no running bridge handles",
        "Write the move markers for every shard that is not yet in its assigned partition. Bridges do this for the "
        "shards that they serve. Use this command for shards that no bridge currently serves.",
        "edgewater shards finish",
    )
    for command in (add, move, balance):
        command.add_argument("--dry-run", action="store_true", help="show what would move, and write nothing")
        command.add_argument(
            "--no-wait", action="store_true", help="do not wait until the bridges have moved the shards"
        )
        command.add_argument(
            "--timeout-s",
            type=parse_wait,
            default=_TIMEOUT_S,
            metavar="S",
            help=f"maximum time to wait (default: {_TIMEOUT_S:g})",
        )


def _add_subcommand(
    commands: argparse._SubParsersAction[argparse.ArgumentParser],
    name: str,
    run: Callable[[argparse.Namespace], int],
    help_: str,
    description: str,
    examples: str,
) -> argparse.ArgumentParser:
    parser = commands.add_parser(
        name,
        help=help_,
        description=description,
        epilog=f"examples:\n  {examples}\n",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add_log_options(parser, "directory of a running `edgewater up`")
    parser.set_defaults(run=run)
    return parser


# Connecting to the log


@contextmanager
def _connect_to_log(arguments: argparse.Namespace) -> Iterator[tuple[LogClient, CurrentPlacement]]:
    """Yield a log client and the current placement of the shards."""
    from stream_jobs.ingest.bridge.shards.current_placement import CurrentPlacement
    from stream_jobs.kafka.client import LogClient

    client = LogClient(resolve_log_connection(arguments), client_id="edgewater-shards")
    try:
        placement = CurrentPlacement(client)
        placement.refresh()
        yield client, placement
    finally:
        client.close()


@contextmanager
def _open_producer(arguments: argparse.Namespace) -> Iterator[LogProducer]:
    from stream_jobs.kafka.client import LogProducer

    producer = LogProducer(resolve_log_connection(arguments), client_id="edgewater-shards")
    try:
        yield producer
    finally:
        producer.close()


def _sample_shard_loads(client: LogClient) -> dict[int, float]:
    from stream_jobs.ingest.bridge.shards.load_sampling import compute_shard_rates, sample_partition

    samples = (sample_partition(client, partition) for partition in range(client.partition_count(LOG_BATCHES)))
    return compute_shard_rates([sample for sample in samples if sample is not None])


# Showing shards


def format_shard_ranges(shards: Sequence[int]) -> str:
    """Format shards as ranges: `0-3,7` for [0, 1, 2, 3, 7], and `-` for none."""
    parts: list[str] = []
    first = last = -1
    for shard in [*sorted(shards), limits.SHARDS + 1]:
        if first >= 0 and shard != last + 1:
            parts.append(str(first) if first == last else f"{first}-{last}")
            first = shard
        first, last = (shard if first < 0 else first), shard
    return ",".join(parts) or "-"


def _run_status(arguments: argparse.Namespace) -> int:
    with _connect_to_log(arguments) as (client, placement):
        table = placement.table
        pending = placement.pending_shards()
        loads = _sample_shard_loads(client)
        count = len(placement.dedups)
    print(
        f"shard table {table.number}, {count_of(count, 'partition')}, "
        f"{count_of(len(pending), 'shard')} to be moved: {format_shard_ranges(pending)}"
    )
    rows = [("PARTITION", "SHARDS", "BYTES/S", "WHICH")]
    for partition in range(count):
        shards = [shard for shard in range(limits.SHARDS) if table.partitions[shard] == partition]
        load = sum(loads.get(shard, 0.0) for shard in shards)
        rows.append((str(partition), str(len(shards)), f"{load:.0f}", format_shard_ranges(shards)))
    print("\n".join(align_columns(rows, (True, True, True))))
    print(
        f"the heaviest partition has {compute_imbalance(table.partitions, loads, [1.0] * count):.2f} times "
        "the mean load"
    )
    return 0


# Changing the shard table


def _run_add_partitions(arguments: argparse.Namespace) -> int:
    requested = arguments.partitions
    if requested > PARTITIONS_MAX:
        raise LimitError("partitions", requested, PARTITIONS_MAX, "run a second deployment beside this one")
    with _connect_to_log(arguments) as (client, placement):
        count = len(placement.dedups)
        in_table = max(placement.table.partitions) + 1
        if requested < count:
            raise StopError(f"the log has {count} partitions, more than {requested}; partitions cannot be removed")
        # An interrupted run may have created partitions that no shard table uses yet.
        table = spread_to_new_partitions(placement.table, requested, min(in_table, count))
        if not arguments.dry_run and requested > count:
            client.add_partitions(requested)
        return _apply_shard_table(arguments, client, placement, table)


def _run_move(arguments: argparse.Namespace) -> int:
    shards = parse_shards(arguments.shards)
    with _connect_to_log(arguments) as (client, placement):
        count = len(placement.dedups)
        if not 0 <= arguments.to < count:
            raise StopError(
                f"there is no partition {arguments.to}; there are 0 to {count - 1}, `edgewater shards add-partitions` "
                "makes more"
            )
        current = placement.table.partitions
        table = next_shard_table(
            placement.table, [arguments.to if shard in shards else current[shard] for shard in range(len(current))]
        )
        return _apply_shard_table(arguments, client, placement, table)


def _run_balance(arguments: argparse.Namespace) -> int:
    with _connect_to_log(arguments) as (client, placement):
        weights = _parse_weights(arguments.weights, len(placement.dedups))
        loads = _sample_shard_loads(client)
        if not loads:
            raise StopError(
                "the log has no batches yet, so there is no load to even out; `edgewater shards move` moves any"
            )
        plan = plan_rebalance(placement.table.partitions, loads, weights, arguments.ratio_max)
        print(f"heaviest partition over its share: {plan.ratio_before:.2f} now, {plan.ratio_after:.2f} then")
        return _apply_shard_table(arguments, client, placement, next_shard_table(placement.table, plan.partitions))


def _parse_weights(text: str, count: int) -> list[float]:
    if not text:
        return [1.0] * count
    try:
        weights = [float(part) for part in text.split(",")]
    except ValueError:
        raise SettingsError(f"--weights is {quote_value(text)}; write one number for each partition: 1,1,2") from None
    if len(weights) != count:
        raise SettingsError(
            f"--weights has {count_of(len(weights), 'number')}, the log has {count_of(count, 'partition')}; "
            "write one for each"
        )
    return weights


def _apply_shard_table(
    arguments: argparse.Namespace, client: LogClient, placement: CurrentPlacement, table: ShardTable
) -> int:
    """Print the moves that `table` requires. Unless this is a dry run, write it and wait for the bridges."""
    from stream_jobs.ingest.bridge.shard_moves import reconstruct_lost_tables

    before = placement.table.partitions
    moved = [shard for shard in range(limits.SHARDS) if before[shard] != table.partitions[shard]]
    if not moved:
        print(f"nothing to move; shard table {placement.table.number} stays")
        return 0
    print(f"{len(moved)} of {limits.SHARDS} shards move ({100 * len(moved) / limits.SHARDS:.1f} %):")
    for pair in sorted({(before[shard], table.partitions[shard]) for shard in moved}):
        shards = [shard for shard in moved if (before[shard], table.partitions[shard]) == pair]
        print(f"  partition {pair[0]} -> {pair[1]}: {format_shard_ranges(shards)}")
    if arguments.dry_run:
        return 0
    if reconstruct_lost_tables(placement.tables, placement.dedups) != []:
        raise StopError(
            f"markers of tables after {placement.table.number} are in the log, so its shard tables were truncated; "
            "start a bridge (`edgewater bridge run`), which writes the missing ones again, then check the shards"
        )
    with _open_producer(arguments) as producer:
        if not client.write_table(table, producer):
            raise StopError(f"somebody else wrote shard table {table.number} just now; review it and try again")
    print(f"shard table {table.number} is written", flush=True)
    return 0 if arguments.no_wait else _wait_for_moves(placement, arguments.timeout_s)


def _wait_for_moves(placement: CurrentPlacement, timeout_s: float) -> int:
    deadline_s = time.monotonic() + timeout_s
    last = -1
    while True:
        try:
            placement.refresh()
            remaining = len(placement.pending_shards())
        except RetryError as error:
            print(f"edgewater: {escape_lines(str(error))}", file=sys.stderr)
        else:
            if remaining != last:
                progress = f"{count_of(remaining, 'shard')} still to be moved"
                print(progress if remaining else "every shard is where it belongs", flush=True)
            last = remaining
        if not last:
            return 0
        if time.monotonic() > deadline_s:
            raise StopError(
                f"{count_of(last, 'shard is', 'shards are')} not moved after {timeout_s:g} s; bridges move the shards "
                "that they serve: check that one runs for them, or use `edgewater shards finish`"
            )
        time.sleep(_POLL_S)


def _run_finish(arguments: argparse.Namespace) -> int:
    with _connect_to_log(arguments) as (_, placement), _open_producer(arguments) as producer:
        placement.finish_moves(
            producer, lambda remaining: print(f"{count_of(remaining, 'shard')} still to be moved", flush=True)
        )
    print("every shard is where it belongs")
    return 0
