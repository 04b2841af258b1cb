"""Measure what a device costs when its presence travels through the topic `edgewater.status`.

    python benchmarks/shared_status.py [--devices 100000]
    python benchmarks/shared_status.py --quick

Every device is an agent that sends health reports. The benchmark builds one complete list as a bridge does, and applies
it as a reader does, without a log in between. The exit status is 1 if the reader's list differs from the bridge's.
"""

import argparse
import os
import random
import sys
import time

from edgewater.protocol.health_reports import make_report
from edgewater_server.status.remote_devices import RemoteDevices
from stream_jobs.presence.tracker import PresenceTracker
from stream_jobs.process_usage import memory_bytes
from stream_jobs.shared_status import records


def build_tracker(count: int, now_us: int) -> PresenceTracker:
    generator = random.Random(0)
    tracker = PresenceTracker(count)
    tracker.track_changes()
    for _ in range(count):
        name = f"sensor-{generator.getrandbits(48):012x}"
        at_us = now_us - generator.randrange(10_000_000)
        tracker.record_batch(name, at_us - 10_000_000, generator.randrange(1_000_000), 1)
        report = make_report(time_us=at_us - 999, backlog_batches=0, backlog_bytes=0, rows_dropped=0, problem="")
        tracker.record_report(name, at_us, report)
    return tracker


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--devices", type=int, default=100_000)
    parser.add_argument("--quick", action="store_true")
    arguments = parser.parse_args()
    count = 2000 if arguments.quick else arguments.devices
    now_s = time.time()
    tracker = build_tracker(count, round(now_s * 1e6))

    started_s = time.process_time()
    devices = tracker.take_records(round(now_s * 1e6), only_changed=False)
    listed_s = time.process_time()
    bodies = records.split_devices(devices)
    encoded_s = time.process_time()
    before_bytes = memory_bytes(os.getpid()) or 0
    reader = RemoteDevices()
    for body in bodies:
        reader.add_list(records.StatusRecord(records.VERSION, records.DEVICES, "bridge", body=body), now_s, 0.0)
    applied_s = time.process_time()
    reader_bytes = (memory_bytes(os.getpid()) or 0) - before_bytes

    print(f"{count:,} devices in {len(bodies)} records of at most {max(map(len, bodies)):,} bytes; for each device:")
    print(f"  bytes in the log          {sum(map(len, bodies)) / count:6.0f}")
    print(f"  bridge's loop, µs         {(listed_s - started_s) / count * 1e6:6.1f}")
    print(f"  publisher's thread, µs    {(encoded_s - listed_s) / count * 1e6:6.1f}")
    print(f"  reader, µs                {(applied_s - encoded_s) / count * 1e6:6.1f}")
    print(f"  reader's memory, bytes    {reader_bytes / count:6.0f}")
    # The list omits sequence numbers, and the reader notes which service has sent it.
    sent = [{**entry, "last_seq": 0, "part": "bridge"} for entry in tracker.list_all()]
    received = reader.list_all()
    print("the reader has every device as the bridge has it" if sent == received else "the lists differ")
    return int(sent != received)


if __name__ == "__main__":
    sys.exit(main())
