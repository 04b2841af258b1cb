"""Give one version of Edgewater a fixed set of requests, commands and scans, and describe what comes of each.

A probe returns an outcome for each of its cases. Outcomes hold what a user would notice, such as a status or the rows
that are left, and never the wording of a message. `test_behaviour.py` compares them between versions.
"""

import json
import os
import socket
import subprocess
import sys
import threading
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow as pa

import lake
from tests.component.edgewater_server.alarms.test_call_attempts import FakeGateway
from tests.support.ports import free_port, listens
from tests.support.processes import ROOT, Product, python_module
from tests.support.services.http_mappings import TOKENS, read_log, write_config
from tests.support.services.released import released_environment
from tests.support.services.servers import EmbeddedLog
from tests.support.wait import DEADLINE_S, until

Outcomes = dict[str, str]


@dataclass(frozen=True)
class Version:
    """The code of a release in the folder `program`, or that of the checkout."""

    program: Path = ROOT

    def run(self, *arguments: str | Path, folder: Path, **variables: str) -> subprocess.CompletedProcess[str]:
        """Run Python with `arguments` in `folder`."""
        return subprocess.run(
            [sys.executable, "-P", *map(str, arguments)],
            cwd=folder,
            env=os.environ | released_environment(self.program) | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )

    def run_command(self, command: str, folder: Path, **variables: str) -> subprocess.CompletedProcess[str]:
        return self.run("-m", "edge_agent.cli", *command.split(), folder=folder, **variables)

    def create_service(self, name: str, command: str, folder: Path, **variables: str) -> Product:
        """Return a service that has not started. `folder` is its current folder."""
        environment = released_environment(self.program) | variables
        service = Product(folder, name, python_module("edge_agent.cli", *command.split()), environment=environment)
        service.forked = False  # A fork would have the checkout's modules.
        return service


_BODY = '{"value": 1}'
_HEADERS = "Host: server\r\nAuthorization: Token {token}\r\n"
_SIZED = "Content-Length: 12\r\n"
_CHUNKED = "Transfer-Encoding: chunked\r\n"
_CHUNKS = f"c\r\n{_BODY}\r\n0\r\n\r\n"


def _post(headers: str = _SIZED, body: str = _BODY, line: str = "POST /hooks/{device} HTTP/1.1") -> str:
    return f"{line}\r\n{_HEADERS}{headers}\r\n{body}"


REQUESTS = {
    "ordinary": _post(),
    "values in the URL": _post("", "", "GET /hooks/{device}?value=1 HTTP/1.1"),
    "path without its slash": _post(line="POST hooks/{device} HTTP/1.1"),
    "values in a path without its slash": _post("", "", "GET hooks/{device}?value=1 HTTP/1.1"),
    "full URL": _post(line="POST http://server/hooks/{device} HTTP/1.1"),
    "trailing slash": _post(line="POST /hooks/{device}/ HTTP/1.1"),
    "space in the URL": _post("", "", "GET /hooks/{device}?value=1&note=a b HTTP/1.1"),
    "lowercase method": _post(line="post /hooks/{device} HTTP/1.1"),
    "PUT": _post(line="PUT /hooks/{device} HTTP/1.1"),
    "HTTP/1.0": _post(line="POST /hooks/{device} HTTP/1.0"),
    "HTTP/2.0": _post(line="POST /hooks/{device} HTTP/2.0"),
    "line feeds alone": _post().replace("\r\n", "\n"),
    "folded header": _post(f"User-Agent: a\r\n b\r\n{_SIZED}"),
    "no Host": _post().replace("Host: server\r\n", ""),
    "same length twice": _post(_SIZED * 2),
    "same length twice in two spellings": _post(f"{_SIZED}content-length:12\r\n"),
    "same length twice in one header": _post("Content-Length: 12, 12\r\n"),
    "two lengths": _post(f"{_SIZED}Content-Length: 13\r\n"),
    "chunks": _post(_CHUNKED, _CHUNKS),
    "chunks and a length": _post(_SIZED + _CHUNKED, _CHUNKS),
    "malformed chunk extension": _post(_CHUNKED, _CHUNKS.replace("c\r\n", "c; a=b\r\n")),
    "offer of HTTP/2": _post(f"Connection: Upgrade\r\nUpgrade: h2c\r\n{_SIZED}"),
    "control character in a header": _post(f"User-Agent: a\x01b\r\n{_SIZED}"),
    "head above 16 KiB": _post(f"Cookie: {'a' * 17_000}\r\n{_SIZED}"),
    "wrong token": _post().replace("{token}", "another-token-of-the-same-kind"),
    "invalid JSON": _post(body=_BODY.replace("}", " ")),
}


def _send_request(port: int, request: str) -> str:
    """Return the status of the response."""
    with socket.create_connection(("127.0.0.1", port), timeout=DEADLINE_S) as connection:
        connection.sendall(request.encode())
        with connection.makefile("rb") as response:
            return response.readline().split()[1].decode()


def probe_http(version: Version, folder: Path) -> Outcomes:
    """Send raw requests to a mapping, and count the rows of each in the log."""
    write_config(folder)
    port = free_port()
    devices = {case: f"station-{number}" for number, case in enumerate(REQUESTS)}
    with EmbeddedLog(folder / "log", folder / "log-run") as log:
        options = f"--run-dir . --bootstrap-servers {log.bootstrap_servers} --partitions 2 --http-port {port}"
        with version.create_service("mapping", f"mapping run --config edgewater.toml {options}", folder) as mapping:
            until(lambda: mapping.ready().get("ready"), what="the mapping to be ready")
            statuses = {
                case: _send_request(port, request.replace("{device}", devices[case]).replace("{token}", TOKENS["hook"]))
                for case, request in REQUESTS.items()
            }
        rows, _ = read_log(log.bootstrap_servers)

    row_counts = Counter(device for device, *_ in rows.elements())
    return {case: f"{statuses[case]}, {row_counts[device]} stored" for case, device in devices.items()}


_REPEATED = {"line without a time": "m v=1", "line with a time": "m v=1 1767319445"}


def probe_repeats(version: Version, folder: Path) -> Outcomes:
    """Send each of some rejected requests three times, and count their dead letters."""
    write_config(folder)
    port = free_port()
    with EmbeddedLog(folder / "log", folder / "log-run") as log:
        options = f"--run-dir . --bootstrap-servers {log.bootstrap_servers} --partitions 2 --http-port {port}"
        with version.create_service("mapping", f"mapping run --config edgewater.toml {options}", folder) as mapping:
            until(lambda: mapping.ready().get("ready"), what="the mapping to be ready")
            for body in [*_REPEATED.values()] * 3:
                request = _post(f"Content-Length: {len(body)}\r\n", body, "POST /write HTTP/1.1")
                assert _send_request(port, request.replace("{token}", TOKENS["influx"])) == "400"
        _, letters = read_log(log.bootstrap_servers)

    counts = Counter(letter.payload.decode() for letter in letters)
    return {case: f"{counts[body]} kept" for case, body in _REPEATED.items()}


_JOB_LOG_PROGRAM = """
import sys
from edgewater.cli.dispatch import command_parser
from stream_jobs.cli.jobs import _build_worker_settings

print(_build_worker_settings(command_parser("jobs").parse_args(sys.argv[1:])).bootstrap_servers)
"""
"""This stops short of the command's connection, since the default port may be somebody's Kafka."""


def probe_job_log(version: Version, folder: Path) -> Outcomes:
    """Let `jobs run` choose a log in the data folder of a site."""
    statuses = {"log": {"host": "127.0.0.1", "port": 4711}, "up": {"bootstrap_servers": "127.0.0.1:4712"}}
    cases = {
        "embedded log": ("log", ()),
        "Kafka of up": ("up", ()),
        "default address given": ("log", ("--bootstrap-servers", "127.0.0.1:9092")),
    }
    for service, status in statuses.items():
        lake.open(folder / service / "lake", create=True).close()
        (folder / service / "run").mkdir()
        (folder / service / "run" / f"{service}.json").write_text(json.dumps(status))

    outcomes = {}
    for case, (service, options) in cases.items():
        result = version.run("-c", _JOB_LOG_PROGRAM, "run", "job.py", "--dir", service, *options, folder=folder)
        assert result.returncode == 0, result.stderr
        outcomes[case] = result.stdout.strip().rpartition(":")[2]
    return outcomes


_LAKES = {"folder": "edgewater-data/lake", "variable": "plant", "file": "archive"}
"""Each lake is named after the way in which a user chooses it."""
_NAMINGS = {
    "folder": (("folder",), ""),
    "variable": (("variable",), ""),
    "file": (("file",), ""),
    "folder and variable": (("folder", "variable"), ""),
    "folder and file": (("folder", "file"), ""),
    "folder and variable, with --dir": (("folder", "variable"), "--dir edgewater-data"),
    "folder and file, with --dir": (("folder", "file"), "--dir archive"),
}


def _create_site(folder: Path, ways: tuple[str, ...]) -> dict[str, str]:
    """Create a project with a lake for each of `ways`, and return the environment variables of its user."""
    (folder / "edgewater-data").mkdir(parents=True)
    old = datetime.now(UTC) - timedelta(days=200)
    for way in ways:
        readings = pa.table({"ts": [old], "device": ["pump"], "name": ["flow"], "value": [1.0]})
        with lake.open(folder / _LAKES[way], create=True) as here:
            here.commit({"prices": pa.table({"source": [way]}), "readings": readings})

    lake_line = f'lake = "{_LAKES["file"]}"\n' if "file" in ways else ""
    (folder / "edgewater.toml").write_text(f'[project]\n\n[worker]\nretention = "readings=30d"\n{lake_line}')
    (folder / "prices.csv").write_text("source\nnew\n")
    return {"EDGEWATER_WORKER__LAKE": _LAKES["variable"]} if "variable" in ways else {}


def _has_original_prices(folder: Path, way: str) -> bool:
    with lake.open(folder / _LAKES[way]) as here:
        return "prices" in here.snapshot().tables and here.query("FROM prices").arrow().to_pylist() == [{"source": way}]


def probe_lake_choice(version: Version, folder: Path) -> Outcomes:
    """Read, drop and replace a table, with each way of naming a lake."""
    outcomes = {}
    for number, (naming, (ways, option)) in enumerate(_NAMINGS.items()):
        for name, command in (("drop", "lake drop prices --yes"), ("replace", "lake load prices prices.csv --replace")):
            site = folder / f"{name}-{number}"
            variables = _create_site(site, ways)
            if name == "drop":
                words = ("-m", "edge_agent.cli", "query", "FROM prices", *option.split())
                result = version.run(*words, folder=site, **variables)
                read = [way for way in ways if way in result.stdout]
                outcomes[f"query: {naming}"] = " and ".join(read) or f"exit {result.returncode}"

            result = version.run_command(f"{command} {option}", site, **variables)
            changed = [way for way in ways if not _has_original_prices(site, way)]
            outcomes[f"{name}: {naming}"] = " and ".join(changed) or ("refused" if result.returncode else "no effect")
    return outcomes


_WORKERS = {
    "--lake is the data folder's": (("folder",), "folder", ""),
    "--lake is the file's": (("file",), "file", ""),
    "--lake is the variable's": (("variable",), "variable", ""),
    "--lake is the variable's, with --config": (("variable",), "variable", "--config edgewater.toml"),
    "--lake is the file's, beside a variable": (("file", "variable"), "file", ""),
}


def _find_retention_outcome(worker: Product, location: Path) -> str:
    def has_caught_up() -> bool:
        maintenance = worker.ready().get("upkeep") or {}
        return bool(maintenance.get("elected") and maintenance.get("caught_up_us"))

    until(has_caught_up, what="the worker's maintenance to run out of work")
    with lake.open(location) as here:
        return "keeps" if here.snapshot().rows("readings") else "deletes"


def probe_retention(version: Version, folder: Path) -> Outcomes:
    """Start a worker with `--lake` in a project that keeps readings for 30 days. The lake has an older one."""
    outcomes = {}
    for number, (case, (ways, way, option)) in enumerate(_WORKERS.items()):
        site = folder / f"site-{number}"
        variables = _create_site(site, ways)
        write_config(folder)
        with EmbeddedLog(site / "log", site / "log-run") as log:
            options = f"--run-dir . --bootstrap-servers {log.bootstrap_servers}"
            mapping_command = f"mapping run --config edgewater.toml --http-port 0 {options}"
            with Version().create_service("mapping", mapping_command, folder) as mapping:
                until(lambda: mapping.ready().get("ready"), what="the mapping to create the topics")

            command = f"worker run --lake {_LAKES[way]} {option} {options}"
            with version.create_service("worker", command, site, **variables) as worker:
                outcomes[f"retention: {case}"] = _find_retention_outcome(worker, site / _LAKES[way])
    return outcomes


_CALLERS = {
    "gas": '[to.gas]\ncall = "valve"\ndevice = "boiler"\nstart = {}\n',
    "flow": '[controls.flow]\ncall = "valve"\ndevice = "boiler"\non = { open = 1 }\noff = { open = 0 }\n',
}
_RUN_RESPONSES = {
    "has the function": (200, {"Edgewater-Outcome": "done", "Edgewater-Run": "1"}, "{}"),
    "lacks the function": (503, {"Edgewater-Outcome": "refused"}, '{"error": "boiler does not run valve now"}'),
}


def probe_alarms_try(version: Version, folder: Path) -> Outcomes:
    """Try a receiver and a control that call a function, with a gateway that answers for their device."""
    outcomes = {}
    with FakeGateway(folder) as gateway:
        threading.Thread(target=gateway.serve_forever, args=(0.01,), daemon=True).start()
        for case, response in _RUN_RESPONSES.items():
            gateway.response = response
            for name, settings in _CALLERS.items():
                (folder / "edgewater.toml").write_text(settings)
                gateway.announce("http")
                result = version.run_command(f"alarms try {name} --dir .", folder)
                outcomes[f"try {name}: the device {case}"] = "fails" if result.returncode else "passes"
        gateway.shutdown()
    return outcomes


_SCANS = {
    "all columns": ("readings", {}),
    "one column": ("readings", {"columns": ["value"]}),
    "one device": ("readings", {"device": "b"}),
    "a range": ("readings", {"start": "2026-12-01T00:01Z", "end": "2026-12-01T00:04Z"}),
    "a local date": ("readings", {"start": "2026-12-01", "timezone": "Europe/Berlin"}),
    "no match": ("readings", {"device": "unknown"}),
    "missing column": ("readings", {"columns": ["unknown"]}),
    "no times": ("prices", {}),
    "three days of pictures": ("photos", {}),
}
_SCAN_PROGRAM = """
import json, sys, edgewater

outcomes = {}
for case, (table, arguments) in json.loads(sys.argv[2]).items():
    try:
        rows = edgewater.open(sys.argv[1]).table(table).scan(**arguments).arrow()
    except edgewater.EdgewaterError:
        outcomes[case] = "refused"
    else:
        values = rows["value"].to_pylist()
        order = "sorted" if values == sorted(values) else "unsorted"
        outcomes[case] = f"{len(values)} rows of {len(rows.schema)} columns, sum {sum(values):.0f}, {order}"
print(json.dumps(outcomes))
"""


def _create_scanned_lake(location: Path) -> None:
    """Store rows out of order. Their values rise with the device and the time."""
    start = datetime(2026, 12, 1, tzinfo=UTC)
    with lake.open(location, create=True) as here:
        here.commit({"prices": pa.table({"value": [2.0, 1.0]})})
        for device, offset in (("b", 10.0), ("a", 0.0)):
            minutes = [3, 1, 4, 0, 2]
            times = [start + timedelta(minutes=minute) for minute in minutes]
            values = [offset + minute for minute in minutes]
            here.commit(
                {"readings": pa.table({"ts": times, "device": [device] * 5, "name": ["t"] * 5, "value": values})}
            )

        for part in range(12):
            minutes = list(range(part, 3 * 1440, 12))
            photos = {
                "ts": [start + timedelta(minutes=minute) for minute in minutes],
                "device": ["gate"] * len(minutes),
                "value": minutes,
                # A scan sorts these in several pieces. Larger ones reach its time limit on a busy machine.
                "picture": [minute.to_bytes(4) + bytes(25_000) for minute in minutes],
            }
            here.commit({"photos": pa.table(photos)})


def probe_scans(version: Version, folder: Path) -> Outcomes:
    """Scan tables in the folder, and through a console of the same version."""
    _create_scanned_lake(folder / "edgewater-data" / "lake")
    port = free_port()
    outcomes = {}
    with version.create_service("console", f"console --port {port}", folder):
        until(lambda: listens("127.0.0.1", port), what="the console")
        for place, location in (("local", "edgewater-data"), ("remote", f"http://127.0.0.1:{port}")):
            result = version.run("-c", _SCAN_PROGRAM, location, json.dumps(_SCANS), folder=folder)
            assert result.returncode == 0, result.stderr
            outcomes |= {f"{place} scan: {case}": outcome for case, outcome in json.loads(result.stdout).items()}
    return outcomes
