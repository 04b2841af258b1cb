"""Write the sample `hosts`: the data folders of a cluster, its project's digests, and a host's exchange with the CA.

`add_release.py` runs this with the release's code. The hosts b and c have joined, and c has been retired. The commands
for that need Kafka and a bucket, so this script calls the functions behind them, with a real CA server and a lake in a
folder.

    first, b, c     the data folders; the lake of the first has the digests
    project         the files from which the digests were computed
    sync.json       the last request of host b, and the CA's response
"""

import contextlib
import os
import shutil
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import msgspec

from edge_agent.enrollment.client import enroll
from edgewater.system.shared_files import last_good_files
from edgewater_server.stack.hosts.project_follower import compute_project_digests
from edgewater_server.stack.settings_file import read_settings
from edgewater_server.stack.watched_files import Program, read_program
from lake.commits import open_commits
from stream_jobs.cluster.digests import OWN_FILE, ProjectDigests, write_digests
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE
from stream_jobs.cluster.lake_digests import store_own_digests

try:
    from edgewater_server.fleet.ca.authority import CertificateAuthority
    from edgewater_server.fleet.ca.given_hosts import record_given_host
    from edgewater_server.fleet.ca.host_list import publish_hosts
    from edgewater_server.fleet.ca.https_server import CaServer
    from edgewater_server.fleet.ca.sensor_passwords import add_sensor
    from edgewater_server.fleet.ca.server_certificate import CaServerCertificate
    from edgewater_server.fleet.ca.settings import CaSettings
    from edgewater_server.fleet.ca.stack_ca import open_stack_ca
    from edgewater_server.stack.hosts import host_files
    from edgewater_server.stack.hosts.ca_client import ask_ca
    from edgewater_server.stack.hosts.joining import join_cluster
except ModuleNotFoundError:  # Releases up to 0.10 have these paths.
    from edgewater_server.ca.authority import CertificateAuthority
    from edgewater_server.ca.given_hosts import record_given_host
    from edgewater_server.ca.host_list import publish_hosts
    from edgewater_server.ca.https_server import CaServer
    from edgewater_server.ca.sensor_passwords import add_sensor
    from edgewater_server.ca.server_certificate import CaServerCertificate
    from edgewater_server.ca.settings import CaSettings
    from edgewater_server.ca.stack_ca import open_stack_ca
    from edgewater_server.hosts import host_files
    from edgewater_server.hosts.ca_client import ask_ca
    from edgewater_server.hosts.joining import join_cluster

SETTINGS = """\
[project]
timezone = "Europe/Berlin"
files = ["totals.py", "means.sql"]

[worker]
retention = "readings=30d"

[[mappings]]
name = "sensors"
preset = "number"

[[mappings]]
name = "meters"
topic = "meters/+"
device = "{1}"
mqtt = "mqtt://broker.example"

[controls.pump]
device = "well"
call = "relay"
on = { closed = true }
off = { closed = false }
default = "off"

[[alarms]]
name = "tank low"
device = "tank"
reading = "level"
below = 2
set = { pump = "on" }
to = "record"

[to.record]
file = "alarms.jsonl"

[[calls]]
function = "relay"
"""
JOB = """\
from edgewater import Job
from units import FACTOR

job = Job("totals")
job.sql("totals", f"SELECT device, sum(value) * {FACTOR} AS total FROM readings GROUP BY ALL")
"""
FILES = {
    "edgewater.toml": SETTINGS,
    "totals.py": JOB,
    "units.py": "FACTOR = 1000\n",
    "means.sql": "SELECT device, avg(value) AS mean FROM readings GROUP BY ALL\n",
}
BROKER_PORT = 8883


def compute_digests(project: Path) -> ProjectDigests:
    settings = project / "edgewater.toml"
    versions = {Program("job", project / name): read_program(project / name) for name in ("totals.py", "means.sql")}
    return compute_project_digests(settings, versions | {Program("settings", settings): read_settings(settings)})


@contextlib.contextmanager
def serve_ca(authority: CertificateAuthority) -> Iterator[str]:
    """Serve the CA on a free port, and yield its URL."""
    server = CaServer(authority, CaServerCertificate(authority, lambda: ["127.0.0.1"]), CaSettings(port=0))
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    try:
        yield f"https://127.0.0.1:{server.port}"
    finally:
        server.shutdown()
        server.server_close()
        thread.join()


def form_cluster(root: Path, lake: tuple[str, str]) -> None:
    now_s = int(time.time())
    with contextlib.closing(open_stack_ca(root / "first")) as authority, serve_ca(authority) as url:
        record_given_host(authority.store, "first.example")
        authority.store.set_settings(own_device="", url=url, mqtt=f"first.example:{BROKER_PORT}")
        add_sensor(root / "first" / "ca" / "passwords", "shelly-7")
        enroll(authority.create_token("pump-7", (), url, 3600, now_s).text(), root / "pump-7")
        shutil.rmtree(root / "pump-7")

        for name in ("b", "c"):
            token = authority.create_token(f"host:{name}", (f"{name}.example",), url, 3600, now_s)
            join_cluster(root / name, token.text(), broker_port=BROKER_PORT, lake=lake)
        authority.revoke("host:c", int(time.time()))
        publish_hosts(authority, int(time.time()))
        fetch_and_record(root)


def fetch_and_record(root: Path) -> None:
    def ask_and_record(context, url, path, request, kind):
        response = ask_ca(context, url, path, request, kind)
        exchange = {"at_s": int(time.time()), "request": request, "response": response}
        (root / "sync.json").write_bytes(msgspec.json.encode(exchange))
        return response

    with mock.patch.object(host_files, "ask_ca", ask_and_record):
        host_files.fetch_host_files(root / "b", BROKER_PORT)


def main() -> None:
    root = Path.cwd()
    first, project = root / "first", root / "project"
    first.mkdir()
    project.mkdir()
    for name, text in FILES.items():
        (project / name).write_text(text)

    with open_commits(first / "lake", create=True) as lake:
        form_cluster(root, (lake.lake_id, lake.storage.location("")))

        copies = first / "copies"
        write_digests(copies / OWN_FILE, compute_digests(project))
        os.environ.update({DIRECTORY_VARIABLE: str(first), last_good_files.VARIABLE: str(copies / "worker")})
        store_own_digests(lake)
        shutil.rmtree(copies)


if __name__ == "__main__":
    main()
