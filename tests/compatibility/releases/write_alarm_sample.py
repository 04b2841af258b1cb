"""Write the sample `alarms`: the lake and the settings file of a stack that was stopped while its receivers were down.

`add_release.py` runs this with the release's code. The readings are live ones of the device boiler-1. Each alarm
notifies `pager`, which has two files, and `shift`, which has two mail addresses.

    1  too hot      threshold   open, acknowledged      all messages are sent
    2  door open    threshold   ended                   the start is sent, the end is not
    3  silent       silence     open                    all messages are sent
    4  service due  query       open                    the start is not sent
    5  pressure     threshold   open, muted for 8 h     the start is not sent
       level low    threshold   pending: one reading is below the limit, and the rule has `for = "10m"`
"""

import json
import shutil
import socket
from pathlib import Path

from aiosmtpd.controller import Controller
from aiosmtpd.handlers import Sink

from tests.compatibility.releases.release_commands import edgewater, keep_only, running, until, wait_for_rows

DEVICE = """\
import json
from pathlib import Path

from edgewater import every


@every(1)
def boiler():
    if (file := Path("next.json")).exists():
        values = json.loads(file.read_text())
        file.unlink()
        return values
"""
RULES = {
    "too hot": 'reading = "temperature"\nabove = 80\nends_below = 75',
    "door open": 'reading = "door"\nabove = 0',
    "silent": 'silent = "1m"\nsite = "west"\ntogether = "none"',
    "service due": "sql = \"SELECT device FROM devices WHERE label.service = 'due'\"",
    "pressure": 'reading = "pressure"\nabove = 5',
    "level low": 'reading = "level"\nbelow = 10\nfor = "10m"',
}
RECEIVERS = """\
[to.pager]
file = ["pager/day.jsonl", "pager/night.jsonl"]

[to.shift]
mail = ["anna@plant.example", "ben@plant.example"]
per_hour = 100

[mail]
server = "127.0.0.1:{port}"
from = "edgewater@plant.example"
"""
UP = ("up", "boiler.py", "--device", "boiler-1", "--config", "edgewater.toml", "--dir", "data", "--mqtt-port", "0")
MESSAGES = "SELECT count(sent_at), count(*) FROM edgewater_messages"


def send(**values: float) -> None:
    """Let the device send one reading of each name."""
    Path("next.tmp").write_text(json.dumps(values))
    Path("next.tmp").rename("next.json")
    until(lambda: not Path("next.json").exists(), "the device takes the values")


def wait_for_alarm(number: int, rule: str, state: str = "raised") -> None:
    wait_for_rows(f"SELECT rule, state FROM edgewater_alarms WHERE alarm = {number}", [[rule, state]])


def main() -> None:
    """Raise the alarms one after the other, so that their numbers are fixed."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    mail_server = Controller(Sink(), hostname="127.0.0.1", port=port)
    mail_server.start()
    rules = (f'[[alarms]]\nname = "{name}"\n{keys}\nto = ["pager", "shift"]\n\n' for name, keys in RULES.items())
    Path("edgewater.toml").write_text("".join(rules) + RECEIVERS.format(port=port))
    Path("boiler.py").write_text(DEVICE)
    Path("pager").mkdir()
    with socket.socket() as refusing, running(*UP, ready="Ctrl-C ends"):
        send(temperature=95, level=5)
        wait_for_alarm(1, "too hot")
        edgewater("alarms", "ack", "1", "--note", "on my way", "--dir", "data")
        send(door=1)
        wait_for_alarm(2, "door open")
        edgewater("devices", "set", "pump-7", "site=west", "--new", "--dir", "data")
        wait_for_alarm(3, "silent")
        wait_for_rows(MESSAGES, [[14, 14]])
        mail_server.stop()
        shutil.rmtree("pager")
        # The port stays ours, and refuses connections.
        refusing.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        refusing.bind(("127.0.0.1", port))
        send(door=0)
        wait_for_alarm(2, "door open", "ended")
        edgewater("devices", "set", "boiler-1", "label.service=due", "--dir", "data")
        wait_for_alarm(4, "service due")
        send(pressure=7)
        wait_for_alarm(5, "pressure")
        edgewater("alarms", "mute", "5", "--for", "8h", "--dir", "data")
    wait_for_rows(MESSAGES, [[14, 26]])
    keep_only("edgewater.toml", "lake")


if __name__ == "__main__":
    main()
