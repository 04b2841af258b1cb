"""Read a whole spool as the agent's sender does. Run as `python -m tests.support.faults.spool_reader DIRECTORY`.

For each message, print its first and last seq and either the batch's value or the reason for skipping it. Corrupt
batches become skip records.
"""

import sys
from pathlib import Path

from edgewater.protocol import wire
from edgewater.protocol.wire import Kind
from tests.support.data.spooled import open_spool, value_of


def main(directory: str) -> None:
    """Read the spool in `directory` and print its messages."""
    spool = open_spool(Path(directory), first_random=9)
    for epoch in spool.list_sessions():
        for entry in spool.read(epoch.epoch, 1, 1 << 30, 100_000):
            header, _ = wire.decode_header(entry.message)
            what = value_of(entry.message) if header.kind is Kind.BATCH else header.reason.name
            print(entry.seq_first, entry.seq_last, what)
    spool.close()


if __name__ == "__main__":
    main(sys.argv[1])
