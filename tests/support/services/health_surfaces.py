"""Read what `edgewater status`, the console's overview and `/metrics` report, as their users do."""

import re
from pathlib import Path

from edgewater.status.status_file import read_status
from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.services.http import call

_UNHEALTHY_METRIC = re.compile(
    r"^edgewater_(?:problems?|warnings?|alarms_open|devices_silent)\b.* [1-9]\d*$", re.MULTILINE
)


def read_status_command(directory: Path) -> list[str]:
    done = run(edgewater("status", "--dir", directory))
    assert done.stdout, done.stderr
    headline, *lines = done.stdout.splitlines()
    findings = [line for line in lines if line.startswith(("problem: ", "warning: "))]
    findings += re.findall(r"\d+ open alarm", headline)
    assert headline.endswith("all is well") == (not findings), done.stdout
    assert done.returncode == any(line.startswith("problem: ") for line in findings), done.stdout
    assert ("open alarm" in headline) == any(re.match(r"alarm \d+: .", line) for line in lines), done.stdout
    return findings


def read_overview(directory: Path) -> list[str]:
    overview = call(_get_console_port(directory), "GET", "/api/overview").json
    findings = [f"problem: {problem['title']}: {problem['text']}" for problem in overview["needs"]]
    findings += [f"warning: {warning['text']}" for warning in overview["warnings"]]
    if overview["alarms_open"]:
        findings.append(f"{overview['alarms_open']} open alarm")
    return findings


def read_metrics(directory: Path) -> list[str]:
    findings = _scrape(directory, "/metrics")
    if any(
        'kind="device"' in line or 'name="agent"' in line for line in findings
    ):  # Devices are named only on request.
        findings += _scrape(directory, "/metrics?devices=all")
    return findings


def _scrape(directory: Path, path: str) -> list[str]:
    response = call(_get_console_port(directory), "GET", path)
    assert response.status == 200, response.body
    return _UNHEALTHY_METRIC.findall(response.body.decode())


def _get_console_port(directory: Path) -> int:
    return read_status(directory / "run", "console")["port"]


SURFACES = {"overview": read_overview, "metrics": read_metrics, "status": read_status_command}
"""Each function returns one line for everything that is not well."""
