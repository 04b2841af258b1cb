"""Test that `edgewater doctor` judges a whole cluster, and not only the services in its own directory."""

import json
import os
from pathlib import Path
from typing import Any

from tests.support.forked import run
from tests.support.processes import Product, edgewater
from tests.support.services.servers import embedded_services
from tests.support.wait import until


def test_doctor_passes_before_a_cluster_starts_and_fails_while_it_has_no_worker(tmp_path: Path) -> None:
    with embedded_services(tmp_path) as services:
        environment = {"EDGEWATER_KAFKA_CLIENT__BOOTSTRAP_SERVERS": services.bootstrap_servers}

        def run_doctor(directory: Path) -> dict[str, Any]:
            done = run(edgewater("doctor", "--json", "--dir", directory), env=os.environ | environment)
            document: dict[str, Any] = json.loads(done.stdout)
            assert done.returncode == (0 if document["ok"] else 1)
            return document

        assert run_doctor(tmp_path / "elsewhere")["ok"]
        run_dir = tmp_path / "bridge" / "run"
        command = edgewater("bridge", "run", "--mqtt", services.mqtt_url, "--run-dir", run_dir)
        with Product(run_dir, "bridge", command, environment=environment) as bridge:
            until(lambda: bridge.ready().get("ready"), what="the bridge")
            for directory in (run_dir.parent, tmp_path / "elsewhere"):
                assert "no worker writes to the lake" in " ".join(run_doctor(directory)["problems"])
