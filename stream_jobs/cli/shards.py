"""`edgewater shards status|add-partitions|move|balance|finish`: what to move is written here, bridges move it.

**Delivery**: a change is one record, the next shard table; of two people who write the same number one is told that the
other's counts. Killed at any moment the log has the old table or the new one. `add-partitions` adds partitions before
the table that names them, and may be repeated. **Bounds**: PARTITIONS_MAX partitions; waiting ends after `--timeout-s`.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from edgewater import limits
from edgewater.errors import LimitError, RetryError, SettingsError, StopError, quoted
from edgewater.protocol.shard_tables import PARTITIONS_MAX, Table, following, spread
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.text.escaping import escaped_lines
from edgewater.text.tables import aligned
from stream_jobs.bridge.settings import parse_shards
from stream_jobs.bridge.shards.rebalance_plan import RATIO_MAX, balanced, ratio
from stream_jobs.log_address import add_log_options, servers_of

if TYPE_CHECKING:
    from stream_jobs.bridge.shards.current_placement import Observed
    from stream_jobs.kafka_client import LogClient, LogProducer

__all__ = ["add_shards_commands", "shown_shards"]

_POLL_S = 0.5
_TIMEOUT_S = 300.0


def add_shards_commands(parser: argparse.ArgumentParser) -> None:
    """`edgewater shards ...`."""
    commands = parser.add_subparsers(dest="shards_command", metavar="COMMAND", required=True)
    _command(
        commands,
        "status",
        _status,
        "which partition has which shards, and how much each writes",
        "Show the current shard table, what still moves, and each partition's load, sampled from its last records.",
        "edgewater shards status",
    )
    add = _command(
        commands,
        "add-partitions",
        _add_partitions,
        "give the log more partitions",
        "Give the log N partitions in all. The ring gives the new ones their part of the shards, about (N - n)/N; "
        "no other shard moves. Partitions are never taken away.",
        "edgewater shards add-partitions 6 --dry-run\n  edgewater shards add-partitions 6",
    )
    add.add_argument("partitions", type=int, metavar="N", help=f"partitions in all, at most {PARTITIONS_MAX}")
    move = _command(
        commands,
        "move",
        _move,
        "move some shards to a partition",
        "Move shards to a partition, whatever their load.",
        "edgewater shards move 17 --to 2\n  edgewater shards move 0-31,40 --to 5",
    )
    move.add_argument("shards", metavar="SHARD[-SHARD]", help="shards, for instance 17 or 0-31,40")
    move.add_argument("--to", type=int, required=True, metavar="PARTITION", help="the partition that gets them")
    balance = _command(
        commands,
        "balance",
        _balance,
        "even the partitions' loads out",
        "Move as few shards as bring the heaviest partition below its bound, by the loads that the log shows now.",
        "edgewater shards balance --dry-run\n  edgewater shards balance --weights 1,1,2,2",
    )
    balance.add_argument(
        "--weights", default="", metavar="W,W,...", help="share of each partition, from 0 on (default: equal)"
    )
    balance.add_argument(
        "--ratio-max",
        type=float,
        default=RATIO_MAX,
        metavar="R",
        help=f"the heaviest partition's load over its share, at most (default: {RATIO_MAX})",
    )
    _command(
        commands,
        "finish",
        _finish,
        "move what no running bridge moves",
        "Write the markers of every shard that is not yet where the table wants it. Bridges do it for the shards that "
        "they serve; this is for shards that none serves now.",
        "edgewater shards finish",
    )
    for each in (add, move, balance):
        each.add_argument("--dry-run", action="store_true", help="show what would move, and write nothing")
        each.add_argument("--no-wait", action="store_true", help="do not wait until the bridges have moved the shards")
        each.add_argument(
            "--timeout-s",
            type=float,
            default=_TIMEOUT_S,
            metavar="S",
            help=f"wait at most that long (default: {_TIMEOUT_S:g})",
        )


def _command(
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


# The log


@contextmanager
def _connected(arguments: argparse.Namespace) -> Iterator[tuple[LogClient, Observed]]:
    """A connection, and the log's shards as they are."""
    from stream_jobs.bridge.shards.current_placement import Observed
    from stream_jobs.kafka_client import LogClient

    servers = servers_of(arguments.bootstrap_servers, arguments.dir)
    client = LogClient(servers, client_id="edgewater-shards", identity=arguments.identity)
    try:
        observed = Observed(client)
        observed.look()
        yield client, observed
    finally:
        client.close()


@contextmanager
def _producing(arguments: argparse.Namespace) -> Iterator[LogProducer]:
    from stream_jobs.kafka_client import LogProducer

    servers = servers_of(arguments.bootstrap_servers, arguments.dir)
    producer = LogProducer(servers, client_id="edgewater-shards", identity=arguments.identity)
    try:
        yield producer
    finally:
        producer.close()


def _loads(client: LogClient) -> dict[int, float]:
    from stream_jobs.bridge.shards.load_sampling import rates, sampled

    found = (sampled(client, partition) for partition in range(client.partition_count(LOG_BATCHES)))
    return rates([sample for sample in found if sample is not None])


# What people see


def shown_shards(shards: Sequence[int]) -> str:
    """`0-3,7` of [0, 1, 2, 3, 7]; `-` of none."""
    parts: list[str] = []
    first = last = -1
    for shard in [*sorted(shards), limits.SHARDS + 1]:
        if first >= 0 and shard != last + 1:
            parts.append(str(first) if first == last else f"{first}-{last}")
            first = shard
        first, last = (shard if first < 0 else first), shard
    return ",".join(parts) or "-"


def _status(arguments: argparse.Namespace) -> int:
    with _connected(arguments) as (client, observed):
        table, pending, loads = observed.table, observed.pending(), _loads(client)
        count = len(observed.dedups)
    print(f"shard table {table.number}, {count} partitions, {len(pending)} shards to be moved: {shown_shards(pending)}")
    rows = [("PARTITION", "SHARDS", "BYTES/S", "WHICH")]
    for partition in range(count):
        own = [shard for shard in range(limits.SHARDS) if table.partitions[shard] == partition]
        load = sum(loads.get(shard, 0.0) for shard in own)
        rows.append((str(partition), str(len(own)), f"{load:.0f}", shown_shards(own)))
    print("\n".join(aligned(rows, (True, True, True))))
    print(f"the heaviest partition has {ratio(table.partitions, loads, [1.0] * count):.2f} times the mean load")
    return 0


# What people change


def _add_partitions(arguments: argparse.Namespace) -> int:
    wanted = arguments.partitions
    if wanted > PARTITIONS_MAX:
        raise LimitError("partitions", wanted, PARTITIONS_MAX, "run a second deployment beside this one")
    with _connected(arguments) as (client, observed):
        count, known = len(observed.dedups), max(observed.table.partitions) + 1
        if wanted < count:
            raise StopError(f"the log has {count} partitions, more than {wanted}; partitions are never taken away")
        # Whoever was killed after adding them left partitions that no table names.
        table = spread(observed.table, wanted, min(known, count))
        if not arguments.dry_run and wanted > count:
            client.add_partitions(wanted)
        return _write(arguments, client, observed, table)


def _move(arguments: argparse.Namespace) -> int:
    shards = parse_shards(arguments.shards)
    with _connected(arguments) as (client, observed):
        count = len(observed.dedups)
        if not 0 <= arguments.to < count:
            raise StopError(
                f"there is no partition {arguments.to}; there are 0 to {count - 1}, `edgewater shards add-partitions` "
                "makes more"
            )
        now = observed.table.partitions
        table = following(
            observed.table, [arguments.to if shard in shards else now[shard] for shard in range(len(now))]
        )
        return _write(arguments, client, observed, table)


def _balance(arguments: argparse.Namespace) -> int:
    with _connected(arguments) as (client, observed):
        weights = _weights(arguments.weights, len(observed.dedups))
        loads = _loads(client)
        if not loads:
            raise StopError(
                "the log has no batches yet, so there is no load to even out; `edgewater shards move` moves any"
            )
        plan = balanced(observed.table.partitions, loads, weights, arguments.ratio_max)
        print(f"heaviest partition over its share: {plan.ratio_before:.2f} now, {plan.ratio_after:.2f} then")
        return _write(arguments, client, observed, following(observed.table, plan.partitions))


def _weights(text: str, count: int) -> list[float]:
    if not text:
        return [1.0] * count
    try:
        found = [float(part) for part in text.split(",")]
    except ValueError:
        raise SettingsError(f"--weights is {quoted(text)}; write one number for each partition: 1,1,2") from None
    if len(found) != count:
        raise SettingsError(f"--weights has {len(found)} numbers, the log has {count} partitions; write one for each")
    return found


def _write(arguments: argparse.Namespace, client: LogClient, observed: Observed, table: Table) -> int:
    """Show what the table moves, write it, and wait for the bridges."""
    from stream_jobs.bridge.shard_moves import missing

    before = observed.table.partitions
    moved = [shard for shard in range(limits.SHARDS) if before[shard] != table.partitions[shard]]
    if not moved:
        print(f"nothing to move; shard table {observed.table.number} stays")
        return 0
    print(f"{len(moved)} of {limits.SHARDS} shards move ({100 * len(moved) / limits.SHARDS:.1f} %):")
    for pair in sorted({(before[shard], table.partitions[shard]) for shard in moved}):
        which = [shard for shard in moved if (before[shard], table.partitions[shard]) == pair]
        print(f"  partition {pair[0]} -> {pair[1]}: {shown_shards(which)}")
    if arguments.dry_run:
        return 0
    if missing(observed.tables, observed.dedups) != []:
        raise StopError(
            f"markers of tables after {observed.table.number} are in the log, so its shard tables were truncated; "
            "start a bridge (`edgewater bridge run`), which writes the missing ones again, and look at the shards then"
        )
    with _producing(arguments) as producer:
        if not client.write_table(table, producer):
            raise StopError(f"somebody else wrote shard table {table.number} just now; look at it and decide again")
    print(f"shard table {table.number} is written", flush=True)
    return 0 if arguments.no_wait else _wait(observed, arguments.timeout_s)


def _wait(observed: Observed, timeout_s: float) -> int:
    until_s = time.monotonic() + timeout_s
    last = -1
    while True:
        try:
            observed.look()
            left = len(observed.pending())
        except RetryError as error:
            print(f"edgewater: {escaped_lines(str(error))}", file=sys.stderr)
        else:
            if left != last:
                print(f"{left} shards are still to be moved" if left else "every shard is where it belongs", flush=True)
            last = left
        if not last:
            return 0
        if time.monotonic() > until_s:
            raise StopError(
                f"{last} shards are not moved after {timeout_s:g} s; bridges move the shards that they serve: see that "
                "one runs for them, or use `edgewater shards finish`"
            )
        time.sleep(_POLL_S)


def _finish(arguments: argparse.Namespace) -> int:
    with _connected(arguments) as (_, observed), _producing(arguments) as producer:
        observed.finish(producer, lambda left: print(f"{left} shards are still to be moved", flush=True))
    print("every shard is where it belongs")
    return 0
