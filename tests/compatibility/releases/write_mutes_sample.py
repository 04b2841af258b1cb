"""Write the sample `mutes`: a lake whose alarms record who has muted them, unmuted them and left a note.

`add_release.py` runs this with the release's code, as the user anna.

    1  too hot     ended   muted for 8 h
    2  door open   open    acknowledged with a note, muted, and unmuted again
    3  too hot     open    began during the mute of alarm 1, which also covers it
"""

from pathlib import Path

from tests.compatibility.releases.release_commands import edgewater, keep_only, running
from tests.compatibility.releases.write_alarm_sample import DEVICE, UP, send, wait_for_alarm

SETTINGS = """\
[[alarms]]
name = "too hot"
reading = "temperature"
above = 80
to = "record"

[[alarms]]
name = "door open"
reading = "door"
above = 0
to = "record"

[to.record]
file = "alarms.jsonl"
"""


def main() -> None:
    Path("edgewater.toml").write_text(SETTINGS)
    Path("boiler.py").write_text(DEVICE)
    with running(*UP, ready="Ctrl-C ends"):
        send(temperature=95)
        wait_for_alarm(1, "too hot")
        edgewater("alarms", "mute", "1", "--for", "8h", "--dir", "data")
        send(temperature=20)
        wait_for_alarm(1, "too hot", "ended")

        send(door=1)
        wait_for_alarm(2, "door open")
        edgewater("alarms", "ack", "2", "--note", "a delivery", "--dir", "data")
        for duration in ("1h", "0s"):
            edgewater("alarms", "mute", "2", "--for", duration, "--dir", "data")

        send(temperature=96)
        wait_for_alarm(3, "too hot")
    keep_only("edgewater.toml", "lake")


if __name__ == "__main__":
    main()
