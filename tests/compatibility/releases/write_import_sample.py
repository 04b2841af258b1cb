"""Write the sample `imports`: an import store with its lake and message log.

`add_release.py` runs this with the release's code. The files have the device `meter`'s kWh for days in January 2025.

    1  first.csv    days 1 to 3: 1.5, 2.5, 3.5, with decimal commas
    2  second.csv   days 3 and 4: 3.5, which it shares with the first, and 4.5
    3  wrong.csv    day 5: 99.5; this import is undone
"""

from pathlib import Path

from tests.compatibility.releases.release_commands import edgewater, keep_only, running, wait_for_rows

FILES = {
    "first.csv": "time;kwh\n2025-01-01T00:00:00Z;1,5\n2025-01-02T00:00:00Z;2,5\n2025-01-03T00:00:00Z;3,5\n",
    "second.csv": "time,kwh\n2025-01-03T00:00:00Z,3.5\n2025-01-04T00:00:00Z,4.5\n",
    "wrong.csv": "time,kwh\n2025-01-05T00:00:00Z,99.5\n",
}


def main() -> None:
    with running("up", "--dir", "data", "--mqtt-port", "0", "--http-port", "0", ready="Ctrl-C ends"):
        for name, text in FILES.items():
            Path(name).write_text(text)
            edgewater("import", name, "--device", "meter", "--dir", "data")
        edgewater("imports", "undo", "3", "--yes", "--dir", "data")
        wait_for_rows("SELECT value FROM readings ORDER BY ts", [[1.5], [2.5], [3.5], [4.5]])
    keep_only(*FILES, "lake", "log", "import")


if __name__ == "__main__":
    main()
