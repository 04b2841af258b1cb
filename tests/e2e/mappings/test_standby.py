"""Test two mapping services that have the same mappings, each in a directory of its own."""

import signal
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.e2e.mappings import test_mapping_kafka as kafka_source
from tests.e2e.mappings.test_mapping import ready, status
from tests.support.forked import run
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.http import HttpCaller
from tests.support.services.http_mappings import read_log
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.released import released_program, run_by
from tests.support.services.released_wheels import LATEST_RELEASE
from tests.support.services.servers import EmbeddedLog
from tests.support.wait import until

TOKEN = "secret-of-the-mapping-hook"  # noqa: S105 - for tests
NUMBERS = '[[mappings]]\nname = "numbers"\npreset = "number"\n'
HOOK = '[[mappings]]\nname = "hook"\nhttp_token = "env:TOKEN"\ndevice = "{0}"\n'


def wait_for_roles(service: Product, **roles: str) -> None:
    """Wait until the service is ready with these roles. An owner without a standby is `alone`."""

    def has_roles() -> bool:
        assert service.alive, service.tail()
        document = status(service)
        current = {entry["mapping"]: entry.get("role", "alone") for entry in document.get("mappings", ())}
        return current == roles and document["ready"]

    until(has_roles, what=f"the roles {roles} of {service.name}")


def wait_until_undecided(service: Product) -> None:
    until(lambda: status(service)["mappings"][0].get("role") == "undecided", what=f"{service.name} to be undecided")


def request(service: Product, method: str, path: str, body: bytes | None = None) -> int:
    with HttpCaller(int(status(service)["http"]["url"].rpartition(":")[2])) as caller:
        return caller.request(method, path, body=body, Authorization=f"Bearer {service.environment['TOKEN']}").status


def count_values(bootstrap_servers: str) -> Counter[float]:
    return Counter(row[3] for row in read_log(bootstrap_servers)[0].elements())


class Site:
    """Mosquitto, a log, and a sensor whose values count up."""

    def __init__(self, directory: Path, exits: ExitStack) -> None:
        self._directory = directory
        self._exits = exits
        self.broker = exits.enter_context(Mosquitto(directory, lines="allow_duplicate_messages true"))
        self.log = exits.enter_context(EmbeddedLog(directory / "log", directory / "run"))
        self.sent = 0

    def save(self, name: str, config: str) -> None:
        (self._directory / f"{name}.toml").write_text(config)

    def start(self, name: str, config: str, *options: str, token: str = TOKEN) -> Product:
        self.save(name, config)
        command = edgewater(
            "mapping", "run", "--name", name, "--config", self._directory / f"{name}.toml", "--mqtt", self.broker.url,
            "--bootstrap-servers", self.log.bootstrap_servers, "--run-dir", self._directory / name,
            "--partitions", "2", "--http-port", "0", "--flush-interval-s", "0.1", *options,
        )  # fmt: skip
        service = self._exits.enter_context(
            Product(self._directory / name, name, command, environment={"TOKEN": token})
        )
        service.ready()
        ready(service)
        return service

    def publish(self, count: int, qos: int = 1) -> None:
        with MqttClient(self.broker.host, self.broker.port, "sensor") as sensor:
            for value in range(self.sent, self.sent + count):
                sensor.publish("sensors/attic/level", b"%d" % value, qos=qos)
        self.sent += count

    def post(self, service: Product) -> int:
        answer = request(service, "POST", "/pump/flow", b"%d" % self.sent)
        self.sent += answer == 204
        return answer

    def expect_each_value_once(self, owner: Product) -> None:
        until(lambda: len(count_values(self.log.bootstrap_servers)) == self.sent, what="all values")
        stored_at_s = time.time()
        until(lambda: status(owner)["at"] > stored_at_s, what="a new status")
        until(lambda: not any(entry["unacknowledged"] for entry in status(owner)["mappings"]), what="acknowledgements")
        assert count_values(self.log.bootstrap_servers) == Counter(range(self.sent))

    def show_status(self) -> str:
        command = edgewater("status", "--bootstrap-servers", self.log.bootstrap_servers)
        return " ".join(run(command, cwd=self._directory).stdout.split())


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    requires("mosquitto")
    with ExitStack() as exits:
        yield Site(tmp_path, exits)


def test_standby_takes_over_the_session_and_the_http_writes_of_a_killed_owner(site: Site) -> None:
    first = site.start("first", NUMBERS + HOOK)
    second = site.start("second", NUMBERS + HOOK)
    wait_for_roles(second, numbers="standby", hook="standby")
    wait_for_roles(first, numbers="owner", hook="owner")

    site.publish(30)
    assert (site.post(first), site.post(second)) == (204, 503)
    assert (request(first, "GET", "/ping"), request(second, "GET", "/ping")) == (204, 503)
    site.expect_each_value_once(first)
    until(lambda: "numbers owner first numbers standby second" in site.show_status(), what="the roles in the status")
    assert status(second)["mqtt_connects"] == 0

    until(lambda: " pump " in site.show_status(), what="the owner's list of devices")
    first.kill()
    site.publish(30)
    wait_for_roles(second, numbers="alone", hook="alone")
    until(lambda: status(second)["devices"] == 2, what="the pump, which only the earlier owner has heard")
    assert site.post(second) == 204
    site.expect_each_value_once(second)

    wait_for_roles(first.start(), numbers="standby", hook="standby")
    until(lambda: status(first)["devices"] == 0, what="the standby to forget its devices")
    assert status(second)["alarms"] == []


@pytest.mark.extended
def test_standby_continues_the_session_of_a_mapping_that_was_renamed_and_edited(site: Site) -> None:
    first = site.start("first", NUMBERS)
    second = site.start("second", NUMBERS)
    renamed = NUMBERS.replace("numbers", "levels")
    site.save("first", renamed + HOOK)
    wait_for_roles(first, levels="owner", hook="alone")
    wait_for_roles(second, numbers="standby")

    # A removal on a standby must leave the owner's subscription alone.
    site.save("second", HOOK)
    wait_for_roles(second, hook="standby")
    site.publish(10)
    site.expect_each_value_once(first)
    assert status(second)["mqtt_connects"] == 0

    # This service has never seen the earlier name or topic, like a new pod.
    third = site.start("third", renamed + 'topic = "sensors/+/level"\n')
    assert first.terminate() == 0
    site.publish(10)
    wait_for_roles(third, levels="alone")
    site.expect_each_value_once(third)
    site.publish(10)
    site.expect_each_value_once(third)


@pytest.mark.extended
def test_new_owner_reports_a_lost_session_and_the_frozen_owner_returns_as_a_standby(site: Site) -> None:
    first = site.start("first", NUMBERS)
    second = site.start("second", NUMBERS)
    first.signal(signal.SIGSTOP)
    site.broker.kill()
    site.broker.start()
    wait_for_roles(second, numbers="alone")
    first.signal(signal.SIGCONT)

    wait_for_roles(first, numbers="standby")
    assert "has lost the session of edgewater-mapping-numbers" in status(second)["alarms"][0]["text"]
    assert (status(first)["mqtt_connects"], status(second)["mqtt_connects"]) == (1, 1)


@pytest.mark.extended
def test_owner_without_the_log_keeps_its_mqtt_connection_and_refuses_http(site: Site) -> None:
    first = site.start("first", NUMBERS + HOOK)
    site.start("second", NUMBERS + HOOK)
    wait_for_roles(first, numbers="owner", hook="owner")

    site.log.kill()
    wait_until_undecided(first)
    site.publish(10, qos=0)
    assert site.post(first) == 503
    until(lambda: status(first)["received"] == 10, what="the messages, which the broker does not keep")

    site.log.start()
    site.expect_each_value_once(first)


@pytest.mark.extended
def test_owner_without_the_log_does_not_take_its_session_back(site: Site) -> None:
    first = site.start("first", NUMBERS)
    site.start("second", NUMBERS)
    wait_for_roles(first, numbers="owner")

    site.log.kill()
    wait_until_undecided(first)
    with MqttClient(site.broker.host, site.broker.port, "edgewater-mapping-numbers"):
        until(lambda: status(first)["mqtt"] == "disconnected", what="the broker to close the connection")
        closed_at_s = status(first)["at"]
        until(lambda: status(first)["at"] > closed_at_s + 6, what="a status from after the longest backoff")
        assert status(first)["mqtt_connects"] == 1


@pytest.mark.extended
def test_standby_that_returns_first_after_an_outage_waits_for_the_owner(site: Site) -> None:
    first = site.start("first", NUMBERS + HOOK)
    second = site.start("second", NUMBERS + HOOK)
    site.log.kill()
    wait_until_undecided(second)

    first.signal(signal.SIGSTOP)
    site.log.start()
    wait_for_roles(second, numbers="standby", hook="alone")
    first.signal(signal.SIGCONT)
    until(lambda: "role" in status(second)["mappings"][1], what="an election with both services")
    elected_at_s = time.time()
    until(lambda: status(first)["at"] > elected_at_s and status(first)["ready"], what="the owner to follow it")
    assert status(first)["mappings"][0]["role"] == "owner"
    assert (status(first)["mqtt_connects"], status(second)["mqtt_connects"]) == (1, 0)

    site.log.kill()
    first.kill()
    wait_until_undecided(second)
    site.log.start()
    wait_for_roles(second, numbers="alone", hook="alone")


@pytest.mark.extended
def test_service_that_restarts_without_the_log_connects_only_if_it_never_had_a_partner(site: Site) -> None:
    first = site.start("mapping", NUMBERS)
    site.log.kill()
    first.kill()
    first.start()
    until(lambda: status(first).get("mqtt") == "connected", what="the lone service to connect")

    site.log.start()
    ready(first)
    site.start("second", NUMBERS)
    until(lambda: "role" in status(first)["mappings"][0], what="the partner")
    site.log.kill()
    first.kill()
    assert first.start().ready()["mappings"][0]["role"] == "undecided"


@pytest.mark.extended
def test_only_the_owner_reads_a_kafka_topic(site: Site) -> None:
    first = site.start("first", kafka_source.CONFIG)
    second = site.start("second", kafka_source.CONFIG)
    with kafka_source.plant(site.log.bootstrap_servers) as plant:
        plant.write(50)
        site.sent = plant.written
        site.expect_each_value_once(first)
        assert status(second)["received"] == 0

        plant.write(50)
        first.kill()
        plant.write(50)
        site.sent = plant.written
        site.expect_each_value_once(second)


@pytest.mark.extended
def test_mappings_of_one_name_at_different_brokers_both_run(site: Site, tmp_path: Path) -> None:
    """Earlier releases ran both, as with one service for each site."""
    (tmp_path / "south").mkdir()
    with Mosquitto(tmp_path / "south") as other_broker:
        south = site.start("south", f'{NUMBERS}mqtt = "{other_broker.url}"\n')
        north = site.start("north", NUMBERS)
        wait_for_roles(north, numbers="alone")
        wait_for_roles(south, numbers="alone")

        site.publish(3)
        site.expect_each_value_once(north)
        until(lambda: "numbers for different sources" in site.show_status(), what="the note that neither is a standby")


@pytest.mark.extended
def test_http_mappings_of_one_name_with_other_tokens_and_definitions_both_accept(site: Site) -> None:
    north = site.start("north", HOOK)
    south = site.start("south", HOOK.replace("{0}", "south-{0}"), token=f"another-{TOKEN}")

    assert (site.post(north), site.post(south)) == (204, 204)
    site.expect_each_value_once(south)


@pytest.mark.extended
def test_two_owners_of_one_mqtt_session_are_reported(site: Site) -> None:
    site.start("north", NUMBERS, "--site", "north")
    site.start("south", NUMBERS, "--site", "south")
    until(lambda: "keeps losing the session of mapping numbers" in site.show_status(), what="the warning")


@pytest.mark.extended
def test_released_service_hands_over_to_a_current_standby_and_stands_by_for_it(site: Site) -> None:
    old = site.start("old", NUMBERS + HOOK)
    assert old.terminate() == 0
    run_by(old, released_program(LATEST_RELEASE)).start().ready()
    wait_for_roles(old, numbers="alone", hook="alone")
    new = site.start("new", NUMBERS + HOOK)
    wait_for_roles(new, numbers="standby", hook="standby")

    assert old.terminate() == 0
    site.publish(10)
    wait_for_roles(new, numbers="alone", hook="alone")
    wait_for_roles(old.start(), numbers="standby", hook="standby")
    site.expect_each_value_once(new)
