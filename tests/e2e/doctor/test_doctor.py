"""Test `edgewater doctor` against running deployments."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.processes import ROOT
from tests.support.required import own_network, requires
from tests.support.wait import DEADLINE_S


def test_doctor_fails_an_open_deployment_and_passes_a_secured_one(tmp_path: Path) -> None:
    """A third deployment has certificates but no broker ACL, so that a device can read every message."""
    requires("mosquitto")
    requires("own-network")
    done = subprocess.run(
        [*own_network(), sys.executable, "-m", "tests.support.services.audited_deployments", tmp_path],
        cwd=ROOT, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=4 * DEADLINE_S, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    reports: dict[str, dict[str, Any]] = json.loads(done.stdout)
    failed = {
        name: [one["evidence"] for one in report["findings"] if one["grade"] == "failed"]
        for name, report in reports.items()
    }
    assert {name: report["status"] for name, report in reports.items()} == {
        name: int(bool(failures)) for name, failures in failed.items()
    }
    # The doctor fails every deployment once this Python version stops getting security fixes, so that finding is
    # ignored.
    bad, guarded, (lawless,) = (
        [evidence for evidence in failed[name] if "has had no security fixes since" not in evidence]
        for name in ("open", "guarded", "lawless")
    )
    assert guarded == []
    for evidence in (
        "mqtt at 0.0.0.0:1883 serves clients without certificate, name and password",
        "mqtt at 0.0.0.0:1883: other machines reach it, in plain text",
        "mqtt at 0.0.0.0:1883: a client without a name reads all messages (#) and publishes anything",
        "agent-pump sends to mqtt://***@192.0.2.1 in plain text",
        "key.pem has mode 0644: others can read it",
    ):
        assert any(evidence in one for one in bad), (evidence, bad)
    good = reports["guarded"]["categories"]
    assert {good[name] for name in list(good)[:3]} == {good["insecure data transfer and storage"]} == {"ok"}
    assert lawless.endswith("identity reads messages of all devices (#)")


@pytest.mark.extended
def test_doctor_passes_the_server_and_the_device_of_the_guides(tmp_path: Path) -> None:
    requires("own-network")
    done = subprocess.run(
        [*own_network(), sys.executable, "-m", "tests.support.services.audited_guides", tmp_path],
        cwd=ROOT, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=8 * DEADLINE_S, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    server, device = (
        [f"{finding['grade']}: {finding['evidence']}" for finding in report["findings"]]
        for report in json.loads(done.stdout).values()
    )

    assert [line for line in server + device if line.startswith("failed") and "security fixes" not in line] == []
    assert "ok: console at 0.0.0.0:5432: other machines reach it, with TLS only" in server
    assert any(line.startswith("weak: mapping at 0.0.0.0:8086 serves only its proxies") for line in server)
    assert "ok: broker at 127.0.0.1:8883 refuses a client without certificate, name and password" in device
    assert any(line.startswith("weak: the command line of agent-pump shows a password or token") for line in device)
    for lines in (server, device):
        assert any(line.startswith("ok: deployments are signed") for line in lines)
    assert any(line.endswith("device/identity has a list of revoked certificates") for line in device), device
