"""Write the sample `project`: a project with a sibling column, checksums, records of damage and a jump of the clock.

`add_release.py` runs this twice with the release's code, 45 days apart. Each start of the project calls its function
once. The first call reports a number, and the others a text in the same column.

1. Call 1 reaches the lake. The batch of call 2 is damaged in the log, as is one file of the table `notes`, and
   `edgewater repair` gives both up.
2. Call 3 reaches the lake, and retention keeps call 1 only because of the jump. The file of the table `orders` is then
   damaged and reported, but not repaired.
"""

import json
import shutil
import sys
from pathlib import Path

from confluent_kafka.admin import AdminClient, NewTopic

import lake
from tests.compatibility.releases.release_commands import edgewater, keep_only, running, until, wait_for_rows
from tests.support.data.data_files import list_data_files

SETTINGS = """\
[project]
files = ["room.py"]

[worker]
retention = "air_quality=30d"
"""
FUNCTION = """\
from edgewater import every, state_dir

from sensor import NOT_READY


@every(3600, stream="air_quality")
def room():
    counter = state_dir() / "calls.txt"
    call = int(counter.read_text()) + 1 if counter.exists() else 1
    counter.write_text(str(call))
    return {"call": call, "co2": 412.5 if call == 1 else NOT_READY}
"""
FILES = {"edgewater.toml": SETTINGS, "room.py": FUNCTION, "sensor.py": 'NOT_READY = "warming up"\n'}
AIR_QUALITY = "SELECT device, call, co2, co2__text FROM air_quality ORDER BY call"
DATA = Path("edgewater-data")
LOG_CLOCK = DATA / "log" / "clock.json"
UP = ("up", "--mqtt-port", "0", "--http-port", "0")


def list_expected_rows(*calls: int) -> list[list[object]]:
    """Return the result of `AIR_QUALITY` for a lake that has these calls."""
    return [["hall", call, 412.5, None] if call == 1 else ["hall", call, None, "warming up"] for call in calls]


def create_expiring_topic() -> None:
    """Create a topic with `retention.ms`, without which the log does not record its clock."""
    port = json.loads((DATA / "ports.json").read_bytes())["log"]
    admin = AdminClient({"bootstrap.servers": f"127.0.0.1:{port}"})
    admin.create_topics([NewTopic("events", 1, config={"retention.ms": "86400000"})])["events"].result()
    until(LOG_CLOCK.exists, "the log records its clock")


def flip_last_occurrence(path: Path, text: bytes) -> None:
    """Change the case of the first letter where the file has `text` for the last time."""
    content = bytearray(path.read_bytes())
    content[content.rindex(text)] ^= 0x20
    path.write_bytes(content)


def append_text(table: str, text: str) -> None:
    with lake.open(DATA) as opened, opened.transaction() as change:
        change.append(table, [{"text": text}])


def damage_only_file(table: str) -> None:
    """Change the writer's name in the footer, which nothing but the checksum of the whole file can notice."""
    (path,) = list_data_files(Path(DATA, "lake/tables", table))
    flip_last_occurrence(path, b"parquet-cpp")


def write_first_day() -> None:
    for name, text in FILES.items():
        Path(name).write_text(text)
    with running(*UP, "--device", "hall", ready="Ctrl-C ends"):
        wait_for_rows("SELECT call FROM air_quality", [[1]])
        create_expiring_topic()

    # With the earlier lake back in place, only the log has call 2.
    shutil.copytree(DATA / "lake", "earlier-lake")
    with running(*UP, ready="Ctrl-C ends"):
        wait_for_rows(AIR_QUALITY, list_expected_rows(1, 2))
    shutil.rmtree(DATA / "lake")
    shutil.move("earlier-lake", DATA / "lake")

    segments = DATA.glob("log/*/*.log")
    (segment,) = (path for path in segments if b"warming up" in path.read_bytes())
    flip_last_occurrence(segment, b"warming up")

    append_text("notes", "lost")
    damage_only_file("notes")
    append_text("notes", "kept")
    edgewater("repair", "--yes")


def write_last_day() -> None:
    with running(*UP, ready="Ctrl-C ends"):
        wait_for_rows(AIR_QUALITY, list_expected_rows(1, 3))
        until(lambda: "jumps" in LOG_CLOCK.read_text(), "the log records the jump")

    append_text("orders", "reported")
    damage_only_file("orders")
    edgewater("lake", "doctor", "--deep", status=1)
    keep_only(*FILES, ".gitignore", "agent", "damaged", "device-name", "lake", "log")


if __name__ == "__main__":
    {"1": write_first_day, "2": write_last_day}[sys.argv[1]]()
