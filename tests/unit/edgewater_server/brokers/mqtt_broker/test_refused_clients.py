"""Test which refusals are lasting, and how the status words them."""

from edgewater.status.brokers import MqttStatus
from edgewater_server.brokers.mqtt_broker.refused_clients import CLIENTS_MAX, RefusalKind, RefusedClients

ADDRESS = "192.0.2.7"


def _refuse(clients: RefusedClients, *times_s: float, kind: RefusalKind = RefusalKind.DEVICE) -> None:
    for time_s in times_s:
        clients.record_refusal(ADDRESS, "failed the TLS handshake: expired", kind, time_s)


def _list_problems(clients: RefusedClients, now_s: float) -> list[str]:
    status = MqttStatus(refused_clients=clients.list_lasting(now_s))
    return [str(problem) for problem in status.find_problems("mqtt")]


def test_repeated_refusal_names_the_device_until_it_connects() -> None:
    clients = RefusedClients()
    clients.record_connection(ADDRESS, "pump")
    _refuse(clients, 0, 1, 2)
    assert _list_problems(clients, 2) == []

    _refuse(clients, 20)
    assert _list_problems(clients, 21) == [
        "mqtt refuses 192.0.2.7 (last used by pump), which failed the TLS handshake: expired (4 times)"
    ]
    clients.record_connection(ADDRESS, "pump")
    assert _list_problems(clients, 22) == []


def test_refusal_ends_when_the_client_gives_up_but_outlasts_the_pauses_of_a_metered_device() -> None:
    clients = RefusedClients()
    _refuse(clients, 0, 10, 20)
    assert _list_problems(clients, 141) == []

    _refuse(clients, 3600)
    assert len(_list_problems(clients, 7300)) == 1
    assert _list_problems(clients, 5 * 3600) == []


def test_behind_a_nat_no_device_is_blamed_and_the_connection_of_another_changes_nothing() -> None:
    clients = RefusedClients()
    clients.record_connection(ADDRESS, "pump")
    clients.record_connection(ADDRESS, "fan")
    _refuse(clients, 0, 10, 20)
    clients.record_connection(ADDRESS, "fan")
    assert [client["device"] for client in clients.list_lasting(21)] == [""]


def test_strangers_and_revoked_devices_are_counted_but_are_not_problems() -> None:
    clients = RefusedClients()
    _refuse(clients, 0, 10, 20, kind=RefusalKind.STRANGER)
    assert clients.list_lasting(21) == []

    _refuse(clients, 30, 40, 50, kind=RefusalKind.REVOKED)
    assert [client["revoked"] for client in clients.list_lasting(51)] == [True]
    assert (_list_problems(clients, 51), clients.count) == ([], 6)


def test_refused_fleet_takes_bounded_memory_and_few_lines() -> None:
    clients = RefusedClients()
    for number in range(2 * CLIENTS_MAX):
        for time_s in (0, 10, 20):
            clients.record_refusal(f"2001:db8::{number}", "failed", RefusalKind.DEVICE, time_s)

    assert len(clients._clients) == CLIENTS_MAX
    assert _list_problems(clients, 21)[5:] == ["mqtt refuses at least 95 more clients; its log names them"]
