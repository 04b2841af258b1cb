"""Brokers whose rules refuse the topics of deployments."""

from types import SimpleNamespace
from typing import Any

import pytest

from edge_agent.deployments.link import DROPS_MAX, PAUSE_S, STABLE_AFTER_S, ControllerLink
from edgewater.protocol.deployments import ChunkRequest

REQUEST = ChunkRequest("0" * 64, 0, 1)


class World:
    def __init__(self) -> None:
        self.published: list[str] = []
        self.filters: list[tuple[str, ...]] = []
        self.sender: Any = SimpleNamespace(
            status=SimpleNamespace(connections=0, connected_url=""), failover=SimpleNamespace(connection=None)
        )
        self.link = ControllerLink("pump-7", self.sender, self.filters.append)
        self.link.poll(0)

    def connect(self) -> None:
        self.sender.failover.connection = SimpleNamespace(tell=lambda topic, _: self.published.append(topic))
        self.sender.status.connections += 1
        self.sender.status.connected_url = "mqtt://broker"


def test_nothing_is_published_on_a_connection_that_has_not_granted_the_subscription() -> None:
    world = World()
    world.connect()
    world.link.on_subscription_result("Not authorized")
    world.link.send(REQUEST)
    assert "edgewater/desired/pump-7: Not authorized; give it the rules" in world.link.problem
    world.link.on_subscription_result("")
    world.link.send(REQUEST)
    world.connect()
    world.link.send(REQUEST)
    assert (world.published, world.link.problem) == (["edgewater/reported/pump-7"], "")


@pytest.mark.parametrize("has_worked", [False, True])
def test_topics_are_paused_only_if_the_broker_has_always_disconnected(has_worked: bool) -> None:
    world = World()
    world.connect()
    world.link.poll(0)
    now_s = STABLE_AFTER_S if has_worked else 0
    for _ in range(DROPS_MAX + 1):
        world.link.poll(now_s)
        world.connect()
    assert ("the broker disconnects" in world.link.problem) != has_worked
    world.link.poll(now_s + PAUSE_S)
    topics = (world.link.topic,)
    assert world.filters == ([topics] if has_worked else [topics, (), topics])
