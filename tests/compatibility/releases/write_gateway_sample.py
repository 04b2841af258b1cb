"""Write the sample `gateway`: children, arrays, bytes, a function's state, and version 3 of the transaction log.

`add_release.py` runs this with the release's code. The gateway `gw1` counts its calls in its function's state, and
reports one row for each of two cameras. The rows of call 1 are in the lake and the log, and those of call 2 are still
in the spool. The table `machines` was dropped, and then created again with another type.
"""

import json
from pathlib import Path

import lake
from tests.compatibility.releases.release_commands import (
    edgewater,
    keep_only,
    refusing_broker,
    running,
    wait_for_rows,
)

FUNCTION = """\
from edgewater import child, every, state_dir


@every(3600, stream="pictures")
def cameras():
    counter = state_dir() / "calls.txt"
    call = int(counter.read_text()) + 1 if counter.exists() else 1
    counter.write_text(str(call))
    for name in ("east", "west"):
        yield child(name, {"call": call, "histogram": [0.5, float(call)], "photo": bytes([0, 255, call])})
"""
PICTURES = "SELECT device, call, histogram, photo FROM pictures ORDER BY call, device"
UP = ("up", "--dir", "data", "--mqtt-port", "0", "--http-port", "0")
CALL_ONCE = ("agent", "run", "cameras.py", "--once", "--device", "gw1", "--dir", "gw1")


def list_expected_rows(calls: int) -> list[list[object]]:
    """Return the result of `PICTURES` after so many calls."""
    return [
        [device, call, [0.5, call], bytes([0, 255, call])]
        for call in range(1, calls + 1)
        for device in ("gw1~east", "gw1~west")
    ]


def call_and_deliver(calls: int) -> None:
    """Call the function once more beside a running stack, and wait until the lake has the rows of so many calls."""
    with running(*UP, ready="Ctrl-C ends"):
        port = json.loads(Path("data/ports.json").read_bytes())["mqtt"]
        edgewater(*CALL_ONCE, "--mqtt", f"mqtt://127.0.0.1:{port}")
        wait_for_rows(PICTURES, list_expected_rows(calls))


def add_machine(machine_id: int | str) -> None:
    with lake.open("data") as opened, opened.transaction() as change:
        change.append("machines", [{"id": machine_id}])


def main() -> None:
    Path("cameras.py").write_text(FUNCTION)
    call_and_deliver(1)
    with refusing_broker() as url:
        edgewater(*CALL_ONCE, "--mqtt", url, "--drain-timeout-s", "1", status=3)

    add_machine(1)
    edgewater("lake", "drop", "machines", "--yes", "--dir", "data")
    add_machine("A-1")
    keep_only("cameras.py", "gw1", "lake", "log")


if __name__ == "__main__":
    main()
