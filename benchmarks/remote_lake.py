"""Time a million rows through `edgewater.open("https://...")` on loopback, directly and behind nginx.

python benchmarks/remote_lake.py [--quick]      Exits with status 1 if a result differs from the local lake's.
"""

import argparse
import os
import re
import secrets
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import numpy as np
import pyarrow as pa

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.measure import median, row
from edgewater_server.console.users import set_password

USER = "anna"
WORDS = secrets.token_hex()
DEVICES = 10
SNIPPET = Path(__file__).parents[1] / "deploy" / "nginx" / "edgewater.conf"
NGINX_CONF = """\
daemon off; master_process off; pid nginx.pid; events {{}}
http {{
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    server {{
        listen 127.0.0.1:{port} ssl;
        ssl_certificate console/certificate.pem; ssl_certificate_key console/key.pem;
        include edgewater.conf;
    }}
}}
"""
CALLS: dict[str, Callable[[lake.Lake], lake.Result]] = {
    "4 columns": lambda here: here.query("SELECT ts, device, name, value FROM readings"),
    "all 12 columns": lambda here: here.query("FROM readings"),
    "`scan`, 4 columns": lambda here: here.table("readings").scan(["ts", "device", "name", "value"]),
    "one row": lambda here: here.query("SELECT max(value) AS value FROM readings"),
}


def fill_lake(directory: Path, rows: int) -> None:
    """Write readings with random values, which do not compress."""
    count = rows // DEVICES
    random = np.random.default_rng(0)
    with lake.open(directory / "lake", create=True) as here, here.transaction() as transaction:
        for device in range(DEVICES):
            times = pa.array(1_790_000_000_000_000 + np.arange(count) * 250_000, pa.timestamp("us", "UTC"))
            names = pa.array(["temperature", "pressure", "flow", "current"]).take(np.arange(count) % 4)
            devices = pa.repeat(f"boiler-{device}", count)
            transaction.append(
                "readings", pa.table({"ts": times, "device": devices, "name": names, "value": random.random(count)})
            )


@contextmanager
def run_console(directory: Path, *options: str) -> Iterator[str]:
    """Run `edgewater console`, and yield its port."""
    command = [sys.executable, "-m", "edgewater", "console", "--dir", str(directory), "--port", "0", *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as console:
        try:
            assert console.stdout is not None
            yield re.findall(r"://\S+:(\d+)", console.stdout.readline())[-1]
        finally:
            console.terminate()


@contextmanager
def run_behind_nginx(directory: Path, nginx: str) -> Iterator[str]:
    """Run the console behind the shipped configuration of nginx, and yield the public URL."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    url = f"https://127.0.0.1:{port}/edgewater/"
    with run_console(directory, "--url", url, "--trusted-proxies", "127.0.0.1") as inner:
        (directory / "edgewater.conf").write_text(SNIPPET.read_text().replace(":8088", f":{inner}"))
        (directory / "nginx.conf").write_text(NGINX_CONF.format(port=port))
        with subprocess.Popen([nginx, "-p", directory, "-c", "nginx.conf", "-e", "error.log"]) as proxy:
            try:
                while not (directory / "nginx.pid").exists() and proxy.poll() is None:
                    time.sleep(0.02)
                yield url
            finally:
                proxy.terminate()


def measure(name: str, open_lake: Callable[[], lake.Lake], local: lake.Lake, runs: int) -> bool:
    """Print a row of the table, and return True if the results were right."""
    started_s = time.perf_counter()
    here = open_lake()
    cells = [f"{time.perf_counter() - started_s:.2f}"]
    is_right = True
    for call in CALLS.values():
        seconds = []
        for _ in range(runs):
            started_s = time.perf_counter()
            result = call(here)
            seconds.append(time.perf_counter() - started_s)
        cells.append(f"{median(seconds):.2f} ({max(seconds):.2f})")
        is_right &= result.arrow().sort_by("value") == call(local).arrow().sort_by("value")
    print(row(name, *cells), flush=True)
    return is_right


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="one run with 50,000 rows")
    rows, runs = (50_000, 1) if parser.parse_args().quick else (1_000_000, 5)
    with tempfile.TemporaryDirectory() as folder:
        directory = Path(folder)
        fill_lake(directory, rows)
        set_password(directory, USER, WORDS, "look")
        local = lake.open(directory)
        ca = directory / "console" / "authorities.pem"
        print(f"{rows:,} rows; seconds, median (slowest) of {runs}; load {os.getloadavg()[0]:.1f}\n")
        print(row("", "`open`", *CALLS) + "\n" + "|---" * (len(CALLS) + 2) + "|")
        checks = [measure("local", lambda: lake.open(directory), local, runs)]
        # The console uses TLS only if it listens on more than loopback.
        with run_console(directory, "--host", "0.0.0.0") as port:  # noqa: S104
            url = f"https://127.0.0.1:{port}"
            checks.append(measure("HTTPS", lambda: lake.open(url, user=USER, password=WORDS, ca=ca), local, runs))
        if nginx := shutil.which("nginx", path=f"{os.environ.get('PATH', '')}:/usr/sbin"):
            with run_behind_nginx(directory, nginx) as url:
                checks.append(measure("nginx", lambda: lake.open(url, user=USER, password=WORDS, ca=ca), local, runs))
        else:
            print("nginx is not installed: apt-get install nginx-light")
    print("\neach result equals the local lake's" if all(checks) else "\nA RESULT DIFFERS from the local lake's")
    return 0 if all(checks) else 1


if __name__ == "__main__":
    sys.exit(main())
