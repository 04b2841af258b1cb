"""A host of 12f93add, in a cluster that is being upgraded, keeps the sessions of imports that a newer host stored."""

import os
import subprocess
import sys

from edgewater import limits
from edgewater.protocol import acknowledgements, wire
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.streams import IMPORTED
from tests.support.fakes.worker_fakes import NOW_US, epoch, readings_message
from tests.support.services.released import released_environment, released_program

NOW_MS = NOW_US // 1000
LATER_MS = NOW_MS + 2 * limits.EPOCH_FORGET_AFTER_S * 1000

OLD_HOST = """
import sys
from edgewater.protocol import acknowledgements, dedup, wire

state, hello, *messages = map(bytes.fromhex, sys.argv[2:])
partition = dedup.PartitionDedup.from_bytes(state)
print(acknowledgements.decode_hello(hello).epochs[0].first_seq)
for message in messages:
    print(partition.apply(partition.next_offset, int(sys.argv[1]), wire.decode_header(message)[0]).outcome.value)
print(partition.to_bytes().hex())
"""


def run_old_host(*inputs):
    command = [sys.executable, "-P", "-c", OLD_HOST, str(LATER_MS), *(data.hex() for data in inputs)]
    environment = os.environ | released_environment(released_program("12f93add"))
    return subprocess.run(command, env=environment, text=True, capture_output=True, check=False)


def test_old_host_reads_the_state_and_the_hello_and_expires_no_backlog():
    imported = readings_message("pump", 1, epoch_id=epoch(1), function=IMPORTED)
    close = wire.encode_close(device="pump", epoch=epoch(1), seq_last=1, from_file=True)
    backlog = readings_message("pump", 1, epoch_id=epoch(0))
    dedup = PartitionDedup(0, [0] * limits.SHARDS)
    for offset, message in enumerate((imported, close)):
        dedup.apply(offset, NOW_MS, wire.parse_message_header(message))
    hello = acknowledgements.make_hello(b"file1234", (acknowledgements.SpooledEpoch(epoch(1), 2, True, True),))

    inputs = (dedup.to_bytes(), acknowledgements.encode(hello), imported, backlog)
    *results, state = run_old_host(*inputs).stdout.split()
    assert results == ["2", "duplicate", "accepted"]

    upgraded = PartitionDedup.from_bytes(bytes.fromhex(state))
    assert upgraded.apply(4, LATER_MS, wire.parse_message_header(imported)).outcome is Outcome.EXPIRED
    assert list(upgraded.epochs()) == [("pump", epoch(0))]
    assert "upgrade" in run_old_host(upgraded.to_bytes(), b"").stderr.splitlines()[-1]
