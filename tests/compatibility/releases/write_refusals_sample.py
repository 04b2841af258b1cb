"""Write the sample `refusals`: a killed project with a refused row, a running `set_for` and an offline control.

`add_release.py` runs this with the release's code. The receiver `erp` has accepted one order and refused the other.
The alarm "tank low" has switched `pump` on, which it may do for two hours. The plug `lamp` has sent its last will.
"""

import contextlib
import json
import threading
from collections.abc import Collection, Iterator
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from paho.mqtt.publish import single as publish

import lake
from tests.compatibility.releases.release_commands import edgewater, keep_only, kill_stack, running, wait_for_rows
from tests.compatibility.releases.write_controls_sample import (
    PLUG,
    PLUG_WITH_DEFAULT,
    connect_plugs,
    publish_tank,
    wait_for_control,
)
from tests.compatibility.releases.write_customers_sample import DATA, UP
from tests.compatibility.releases.write_meters_sample import read_mqtt_port

SETTINGS = f"""\
[project]

[[mappings]]
name = "tasmota"
preset = "tasmota"
topic = ["tele/#", "stat/#"]

[[mappings]]
name = "sensors"
preset = "number"

[[results]]
table = "orders"
to = "erp"

[to.erp]
http = "env:ERP_HOOK"

[[alarms]]
name = "tank low"
device = "tank"
reading = "level"
below = 2
set = {{ pump = "on" }}
{PLUG.format(name="lamp")}{PLUG_WITH_DEFAULT.format(name="pump")}set_for = "2h"
"""
ANSWERS = """SELECT answer LIKE '%400%' AS is_refused, count(*) FROM edgewater_sent
    WHERE answer = 'sent' OR is_refused GROUP BY ALL ORDER BY ALL"""
CONTROLS = "SELECT control, is_offline, set_since_s > 0 FROM edgewater_controls WHERE device <> '' ORDER BY control"
STORED_CONTROLS = [["lamp", True, False], ["pump", False, True]]


@contextlib.contextmanager
def serve_erp(refused: Collection[str] = ()) -> Iterator[tuple[str, list[str]]]:
    """Run a webhook that refuses the orders `refused`. Yield its URL and the orders that it has accepted."""
    accepted: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            order = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["row"]["code"]
            if order not in refused:
                accepted.append(order)
            self.send_response(HTTPStatus.BAD_REQUEST if order in refused else HTTPStatus.OK)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/orders", accepted
        finally:
            server.shutdown()


def main() -> None:
    Path("edgewater.toml").write_text(SETTINGS)
    with lake.open(DATA / "lake", create=True) as opened, opened.transaction() as change:
        change.append("orders", [{"code": "A-1"}, {"code": "A-2"}])

    with serve_erp(refused=["A-2"]) as (url, _), running(*UP, ready="Ctrl-C ends", ERP_HOOK=url) as up, connect_plugs():
        publish_tank("level", 1)
        edgewater("controls", "set", "lamp", "on")
        for name in ("pump", "lamp"):
            wait_for_control(name, state="confirmed", wanted="on")
        publish("tele/lamp/LWT", "Offline", qos=1, hostname="127.0.0.1", port=read_mqtt_port())
        wait_for_rows(CONTROLS, STORED_CONTROLS)
        wait_for_rows(ANSWERS, [[False, 1], [True, 1]])
        kill_stack(up)

    keep_only("edgewater.toml", "lake", "log")


if __name__ == "__main__":
    main()
