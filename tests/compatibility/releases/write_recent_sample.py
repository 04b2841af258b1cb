"""Write the sample `recent`: the folders of two killed agents, whose last rows are only in their recent files.

`add_release.py` runs this with the release's code. Each device has counted from 0 to 5.

    online    A bridge has stored 0, and was then paused. The other numbers are live messages.
    offline   It has reached no broker. Its spool has 0, and the other numbers are held batches.

A recent file's checksums include the boot and the inode of its folder. `owner.txt` has that text for each device.
"""

import json
import subprocess
from contextlib import AbstractContextManager
from pathlib import Path

import psutil

from edge_agent.spool.recent_file import HeldBatch, LiveMessage, RecentFile
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.protocol.wire import batch_body, decode_header
from edgewater.system.wall_clock.system_clock import read_boot_id
from tests.compatibility.releases.release_commands import (
    edgewater,
    keep_only,
    kill_stack,
    refusing_broker,
    running,
    until,
    wait_for_rows,
)

FUNCTION = """\
from pathlib import Path

from edgewater import every

numbers = []


@every(0.1, stream="counts")
def count():
    if len(numbers) <= int(Path("limit.txt").read_text()):
        numbers.append(len(numbers))
        return {"number": numbers[-1]}
"""
UP = ("up", "--dir", "data", "--mqtt-port", "0", "--http-port", "0")
DEVICES = ("online", "offline")
ONLY_IN_FILE = [1, 2, 3, 4, 5]


def open_recent_file(folder: Path) -> RecentFile:
    return RecentFile(folder / f"recent-{folder.name}", (folder / "owner.txt").read_text())


def decode_numbers(message: bytes) -> list[int]:
    header, body = decode_header(message)
    return [row["number"] for row in decode_rows(batch_body(header, body), header.rows)]


def list_recent_numbers(device: str, kind: type) -> list[int]:
    """Return the numbers that a device's recent file has in records of this kind."""
    numbers = []
    for record in open_recent_file(Path(device)).read():
        if isinstance(record, HeldBatch) and kind is HeldBatch:
            numbers += [row["number"] for row in decode_rows(record.body, record.rows)]
        elif isinstance(record, LiveMessage) and kind is LiveMessage:
            numbers += decode_numbers(record.message)
    return numbers


def count_up_to(limit: int) -> None:
    Path("limit.tmp").write_text(str(limit))
    Path("limit.tmp").rename("limit.txt")


def running_agent(device: str, url: str) -> AbstractContextManager[subprocess.Popen[bytes]]:
    folder = Path(device)
    folder.mkdir()
    (folder / "owner.txt").write_text(f"{read_boot_id()} {folder.stat().st_ino}")
    words = ("agent", "run", "count.py", "--device", device, "--dir", folder, "--mqtt", url)
    return running(*words, ready="runs", EDGEWATER_AGENT__SPOOL_COMMIT_INTERVAL_S="60")


def count_spooled_rows(device: str) -> int:
    (view,) = json.loads(edgewater("agent", "spool", "--dir", device, "--json"))["spools"]
    return sum(epoch["rows"] for epoch in view["epochs"])


def kill_with_recent_rows(agent: subprocess.Popen[bytes], device: str, kind: type) -> None:
    count_up_to(ONLY_IN_FILE[-1])
    until(lambda: {*ONLY_IN_FILE} <= {*list_recent_numbers(device, kind)}, f"the file of {device} has the rows")
    kill_stack(agent)
    Path(device, "spool.sqlite.reserve").unlink(missing_ok=True)


def main() -> None:
    Path("count.py").write_text(FUNCTION)
    count_up_to(0)
    with running(*UP, ready="Ctrl-C ends") as up:
        port = json.loads(Path("data/ports.json").read_bytes())["mqtt"]
        with running_agent("online", f"mqtt://127.0.0.1:{port}") as agent:
            wait_for_rows("SELECT number FROM counts", [[0]])
            psutil.Process(json.loads(Path("data/run/bridge.json").read_bytes())["pid"]).suspend()
            kill_with_recent_rows(agent, "online", LiveMessage)
        kill_stack(up)

    count_up_to(0)
    with refusing_broker() as url, running_agent("offline", url) as agent:
        until(lambda: count_spooled_rows("offline") == 1, "the first commit, after which rows are held")
        kill_with_recent_rows(agent, "offline", HeldBatch)

    keep_only(*DEVICES)
    Path("data").rmdir()


if __name__ == "__main__":
    main()
