"""Test the agent's warning about a connection that delivers no rows."""

from types import SimpleNamespace

import pytest

from edge_agent.uplink.delivery_progress import NO_PROGRESS_S, DeliveryMonitor
from edge_agent.uplink.problems import ProblemTracker


@pytest.mark.parametrize(
    ("device", "has_delivered", "names_dot"),
    [("pump.local", False, True), ("pump.local", True, False), ("pump", False, False)],
)
def test_warning_names_the_dot_only_for_a_dotted_device_that_has_never_delivered(device, has_delivered, names_dot):
    problems = ProblemTracker()
    monitor = DeliveryMonitor(SimpleNamespace(has_backlog=True, bridge_responded=False), problems, device)
    connection = SimpleNamespace(refused="", send_queue=SimpleNamespace(transfer_count=0))
    if has_delivered:
        monitor.on_batches_acknowledged()

    for now_s in (0.0, NO_PROGRESS_S + 1):
        monitor.check(connection, now_s)

    assert problems.latest.startswith("no rows were delivered")
    assert ("RabbitMQ, which reads a dot as a slash" in problems.latest) == names_dot
