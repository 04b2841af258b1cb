"""A member that cannot work gives its share to a partner that can, on real Kafka, Mosquitto and SeaweedFS."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from edgewater.limits import SHARDS
from lake.snapshots.progress import SLOTS
from tests.support.services.cluster_network import Direction, cluster_network
from tests.support.services.redundant_plant import DEVICES, RedundantPlant
from tests.support.wait import DEADLINE_S, until

pytestmark = pytest.mark.timeout(10 * DEADLINE_S)


@pytest.fixture
def plant(tmp_path: Path) -> Iterator[RedundantPlant]:
    with cluster_network(tmp_path) as network, ExitStack() as exits:
        yield RedundantPlant(network, exits)


def list_outage_events(plant: RedundantPlant) -> list[str]:
    return [message["event"] for message in plant.list_messages("problems") if "cannot use its lake" in message["text"]]


@pytest.mark.extended
def test_bridge_and_worker_that_are_cut_off_yield_until_they_are_healed(plant: RedundantPlant) -> None:
    network, machine = plant.network, plant.machines["a"]
    plant.start_alarms("b", "running")

    network.cut(machine, network.mqtt.port)
    network.cut(machine, network.store.port)
    plant.wait_for_each(
        bridge_takeover=lambda: plant.get("bridge-b", "shards") == SHARDS,
        worker_takeover=lambda: len(plant.get_offsets("worker-b")) == 2,
    )
    plant.wait_for_rows(("worker-b",))
    plant.wait_for_problems(
        f"no link to the broker 127.0.0.1:{network.mqtt.port}", "worker-a does not work: waits for the lake"
    )

    network.heal(machine)
    plant.wait_for_each(shares_returned=plant.is_shared)
    plant.wait_for_rows()
    assert plant.list_messages("offline") == []
    plant.check_each_row_once("readings")


@pytest.mark.extended
def test_all_services_yield_when_packets_are_lost_in_one_direction(plant: RedundantPlant) -> None:
    network, machine = plant.network, plant.machines["a"]
    plant.start_alarms("a", "running")
    plant.start_alarms("b", "standby")
    plant.start_job()

    network.cut(machine, network.mqtt.port, Direction.TO_SERVER)
    network.cut(machine, network.store.port, Direction.FROM_SERVER)
    plant.wait_for_each(
        bridge_takeover=lambda: plant.get("bridge-b", "shards") == SHARDS,
        worker_takeover=lambda: len(plant.get_offsets("worker-b")) == 2,
        engine_takeover=lambda: len(plant.get("job-b", "slots") or ()) == SLOTS,
        alarms_takeover=lambda: plant.get("alarms-b", "state") == "running",
    )
    plant.wait_for_problems("alarms-a does not work: waits for the lake")
    assert plant.list_messages("offline") == []
    plant.check_each_row_once("readings", "counted")

    # The bridge that is still cut off must not hide a device that is really gone.
    plant.services[DEVICES[0]].kill()
    until(lambda: DEVICES[0] in [message["device"] for message in plant.list_messages("offline")], what="its alarm")

    network.heal(machine)
    plant.wait_for_each(
        shares_returned=plant.is_shared,
        slots_returned=lambda: 0 < len(plant.get("job-b", "slots") or ()) < SLOTS,
        alarms_returned=lambda: {plant.get(f"alarms-{name}", "state") for name in "ab"} == {"running", "standby"},
    )
    plant.check_each_row_once("readings", "counted")
    assert list_outage_events(plant) == []


@pytest.mark.extended
def test_worker_and_engine_that_can_read_but_not_write_yield(plant: RedundantPlant) -> None:
    network, machine = plant.network, plant.machines["a"]
    plant.start_job()

    network.cut_writes(machine)
    plant.wait_for_each(
        worker_takeover=lambda: len(plant.get_offsets("worker-b")) == 2,
        engine_takeover=lambda: len(plant.get("job-b", "slots") or ()) == SLOTS,
    )
    plant.wait_for_problems("worker-a does not work: waits for the lake")
    plant.check_each_row_once("readings", "counted")

    network.heal(machine)
    plant.wait_for_each(shares_returned=plant.is_shared)
    plant.check_each_row_once("readings", "counted")


@pytest.mark.extended
def test_members_that_are_all_cut_off_stay_and_announce_the_outage(plant: RedundantPlant) -> None:
    network = plant.network
    plant.start_alarms("a", "running")
    plant.start_alarms("b", "standby")

    for machine in plant.machines.values():
        network.cut(machine, network.mqtt.port, Direction.FROM_SERVER)
        network.cut(machine, network.store.port, Direction.TO_SERVER)
    plant.wait_for_each(outage_alarm=lambda: list_outage_events(plant))
    assert plant.is_shared()
    assert plant.get("bridge-b", "received") == 0
    assert "takes over the alarms" not in plant.services["alarms-b"].tail()

    for machine in plant.machines.values():
        network.heal(machine)
    plant.wait_for_rows()
    until(lambda: list_outage_events(plant) == ["raised", "ended"], what="the end of the outage")
    assert plant.list_messages("offline") == []
    plant.check_each_row_once("readings")


@pytest.mark.extended
def test_hung_alarm_loop_yields_and_can_take_over_again(plant: RedundantPlant) -> None:
    plant.start_alarms("a", "running")
    plant.start_alarms("b", "standby")

    with plant.hang_alarms("a"):
        plant.wait_for_each(alarms_takeover=lambda: plant.get("alarms-b", "state") == "running")
        plant.wait_for_problems("alarms-a does not work: waits for the alarm loop")
        until(lambda: any("the alarm loop" in message["text"] for message in plant.list_messages("problems")))

    until(lambda: plant.get("alarms-a", "state") == "standby", what="the healed service to stand by")
    assert plant.services["alarms-b"].terminate() == 0
    until(lambda: plant.get("alarms-a", "state") == "running", what="the healed service to take over")
    assert plant.list_messages("offline") == []
