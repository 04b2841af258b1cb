"""Stand in for a service until a client connects to its port, then become that service.

    EDGEWATER_LISTENER_FD=3 python -I -S wait_for_client.py STATUS_FILE STATUS_JSON COMMAND...

The service keeps this process's id, and inherits the listening socket with the connection still in its queue. Until
then this process keeps the service's status file current. It exists to be small, so it imports only built-in modules.
"""

import os
import select
import sys
import time

_STATUS_INTERVAL_S = 2.0


def _write_status(path: str, fields: str, started_at: float) -> None:
    """Write what `StatusFile` would. `fields` is a JSON object that is not empty."""
    try:
        with open(f"{path}.tmp", "wb") as file:
            file.write(f'{{"pid":{os.getpid()},"started_at":{started_at},"at":{time.time()},{fields[1:]}'.encode())
        os.replace(f"{path}.tmp", path)
    except OSError:
        return  # The status becomes stale, which `edgewater status` reports.


def _add_process_start(fields: str) -> str:
    """Add what `read_process_start()` returns for this process."""
    try:
        with open("/proc/sys/kernel/random/boot_id", "rb") as boot, open("/proc/self/stat", "rb") as stat:
            tick = int(stat.read().rpartition(b")")[2].split()[19])
            return f'{{"process_start":"{boot.read().decode().strip()} {tick}",{fields[1:]}'
    except OSError:
        return fields  # This system has no /proc.


def _main(status_path: str, fields: str, *command: str) -> None:
    started_at = time.time()
    fields = _add_process_start(fields)
    poll = select.poll()
    poll.register(int(os.environ["EDGEWATER_LISTENER_FD"]), select.POLLIN)
    _write_status(status_path, fields, started_at)
    has_client = False
    while not has_client:
        has_client = bool(poll.poll(_STATUS_INTERVAL_S * 1000))
        _write_status(status_path, fields, started_at)
    os.execv(command[0], command)  # noqa: S606 - the command comes from `edgewater up`


if __name__ == "__main__":
    _main(*sys.argv[1:])
