"""Test `edgewater up` beside another stack that has chosen its ports but does not listen on them yet."""

import json

import pytest

from edgewater_server.stack.stack import Stack
from tests.support.ports import free_port
from tests.support.services.running_stack import RunningStack


@pytest.mark.extended
def test_up_avoids_the_ports_of_a_stack_that_is_starting(tmp_path):
    saved = {service: free_port() for service in ("mqtt", "console", "gateway")}
    up = RunningStack(tmp_path / "second", "--mqtt-port", "0")
    up.directory.mkdir()
    ports_file = up.directory / "ports.json"
    ports_file.write_text(json.dumps(saved), "utf-8")
    with Stack(tmp_path / "first") as first:
        for port in saved.values():
            assert first.ports.reserve("127.0.0.1", port)
        with up.start().product:
            chosen = json.loads(ports_file.read_text("utf-8"))
            assert [service for service in saved if chosen[service] in saved.values()] == []
            for service in saved:
                assert f"127.0.0.1:{chosen[service]}" in up.output
