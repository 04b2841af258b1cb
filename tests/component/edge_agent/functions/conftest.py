"""The fixture with which these tests run real function processes."""

import pytest

from edge_agent.functions.starting.fork_server_client import ForkServerClient
from tests.support.services.function_device import Device


@pytest.fixture
def device(tmp_path):
    fork_server = ForkServerClient()
    device = Device(tmp_path, fork_server)
    yield device
    device.supervisor.close()
    fork_server.close()
