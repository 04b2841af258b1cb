"""Set up a server and a device as the guides do, and print the reports of `edgewater doctor --security` as JSON.

    unshare --net python -m tests.support.services.audited_guides FOLDER

The server has the PostgreSQL port of query.md and the HTTP mapping of http.md. The device joins as in devices.md.
"""

import json
import os
import re
import secrets
import shutil
import sys
from pathlib import Path

from edgewater.system.files.durable_folders import make_data_folder
from edgewater_server.console.users import set_password
from tests.support.processes import ROOT, Product, edgewater
from tests.support.services.audited_deployments import bring_loopback_up, run_audit
from tests.support.wait import DEADLINE_S, until

_SETTINGS = """\
[project]
[console]
postgres_port = 5432
[mapping]
http_host = "0.0.0.0"
http_trusted_proxies = "127.0.0.2"
[[mappings]]
name = "telegraf"
http_token = "file:telegraf.token"
format = "influx"
device = "{field:tags.host}"
"""


def main(folder: Path) -> None:
    Product.forked = False  # The audit reads the command lines.
    bring_loopback_up()
    os.chdir(folder)
    os.umask(0o077)
    Path("edgewater.toml").write_text(_SETTINGS)
    Path("telegraf.token").write_text(secrets.token_hex(20))
    shutil.copy(ROOT / "examples" / "boiler.py", folder)
    server, device = folder / "edgewater-data", folder / "device"
    make_data_folder(server)
    set_password(server, "anna", secrets.token_hex(10))

    with Product(folder, "up", edgewater("up", "--host", "0.0.0.0")) as up:
        join = until(lambda: re.search(r"--join (\S+)", up.tail()), 4 * DEADLINE_S, what="the banner")[1]
        agent = edgewater(
            "agent", "run", folder / "boiler.py", "--accept-deployments", "--device", "pump", "--join", join
        )
        agent += ["--dir", str(device), "--run-dir", str(device / "run")]
        with Product(device / "run", "agent-pump", agent) as running:
            running.ready()
            reports = {"server": run_audit(server), "device": run_audit(device)}
        up.terminate()
    print(json.dumps(reports))


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
