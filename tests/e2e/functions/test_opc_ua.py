"""Run examples/press.py against asyncua's server, in the test kit and deployed to a device."""

import asyncio
import shutil
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest
from asyncua import ua

from edgewater.testing import FunctionKit
from tests.support.data.wheels import pack_with_dependencies
from tests.support.ports import free_port
from tests.support.processes import ROOT
from tests.support.services.fleet import fleet_under_up
from tests.support.services.opc_ua_server import PARENT, PASSWORD, USER, OpcUaServer
from tests.support.wait import DEADLINE_S, until

EXAMPLE = ROOT / "examples" / "press.py"
START = datetime(2025, 1, 1, tzinfo=UTC)
START_US = 1_735_689_600_000_000


@pytest.fixture
def server() -> Iterator[OpcUaServer]:
    with OpcUaServer(free_port()) as server:
        yield server


def open_kit(server: OpcUaServer, **overrides: str) -> FunctionKit:
    config = {"url": server.url, "parent": PARENT, "user": USER, "password": PASSWORD, "interval_ms": 50}
    return FunctionKit(EXAMPLE, config=config | {"security": "None"} | overrides)


def pull_history(kit: FunctionKit, name: str, count: int) -> list[tuple[int, object]]:
    """Wait for `count` readings of a name, and return their times and values in the order of time."""

    def list_rows() -> list[tuple[int, object]]:
        rows = kit.rows("readings") + kit.rows("readings_text")
        return sorted((row["ts"], row["value"]) for row in rows if row["name"] == name)

    until(lambda: len(list_rows()) >= count or kit.pull(), what=f"{count} readings of {name}")
    return list_rows()


def test_example_keeps_source_times_and_marks_bad_quality_and_outages_as_gaps(server):
    server.add_variables({"Oil.Pressure": 181.5, "Running": True, "Mode": "auto", "Curve": [1.0, 2.0]}, START)
    server.start()
    with open_kit(server) as kit:
        assert pull_history(kit, "Mode", 1) == [(START_US, "auto")]
        assert pull_history(kit, "Running", 1) == [(START_US, 1.0)]

        qualities = ["BadSensorFailure", "UncertainLastUsableValue", "Good"]
        for second, quality in enumerate(qualities, 1):
            server.write({"Oil.Pressure": float(second)}, START + timedelta(seconds=second), quality)
        times = [START_US + second * 1_000_000 for second in range(4)]
        values = [181.5, "unavailable", "unavailable", 3.0]
        assert pull_history(kit, "Oil.Pressure", 4) == list(zip(times, values, strict=True))
        assert pull_history(kit, "Oil.Pressure.quality", 3) == list(zip(times[1:], qualities, strict=True))

        server.stop()
        with pytest.raises(ConnectionError, match=server.url):
            until(kit.pull, what="the loss of the connection")
        server.start()
        kit.restart()
        assert [value for _, value in pull_history(kit, "Mode", 3)] == ["auto", "unavailable", "auto"]

        kit.restart()
        assert len(dict(pull_history(kit, "Mode", 4))) == 4, "a restart must not repeat a row"
        assert {row["name"] for row in kit.rows("readings")} == {"Oil.Pressure", "Running"}

    mistakes = {"password": "BadUserAccessDenied", "parent": "no variables below ns=2;s=Typo"}
    for key, message in mistakes.items():
        with open_kit(server, **{key: "ns=2;s=Typo"}) as kit, pytest.raises(Exception, match=message):
            kit.pull()


def test_example_sends_a_password_without_encryption_only_if_security_is_none(server):
    server.add_variables({"Mode": "auto"}, START)
    server.start()
    login_in_url = {"user": "", "url": server.url.replace("//", f"//{USER}:{PASSWORD}@")}

    for security, login in (("", {}), ("", login_in_url), ("Basic256Sha256,Sign,me.der,key.pem,plc.der", {})):
        with open_kit(server, security=security, **login) as kit, pytest.raises(ValueError, match="set `security`"):
            kit.pull()
    assert server.passwords == []

    # An anonymous client needs no `security`. It gets as far as the login, which this server refuses.
    with open_kit(server, security="", user="") as kit, pytest.raises(Exception, match="BadUserAccessDenied"):
        kit.pull()

    with open_kit(server, **login_in_url) as kit:
        assert pull_history(kit, "Mode", 1) == [(START_US, "auto")]
        server.stop()
        with pytest.raises(ConnectionError, match=f"at {server.url} has ended"):
            until(kit.pull, what="the loss of the connection")
    assert server.passwords == [PASSWORD]


def test_example_corrects_the_times_of_a_server_only_while_its_clock_lags(server):
    started = datetime.now(UTC)
    reset = datetime(2000, 1, 1, tzinfo=UTC) - started
    right = timedelta(0)
    ahead = timedelta(days=400)
    server.add_variables({"Pressure": 0.0}, started + reset)
    server.add_variables({"Mode": "auto"}, started)
    server.shift_clock(reset)
    server.start()

    with open_kit(server) as kit:
        assert pull_history(kit, "Mode", 1) == [(round(started.timestamp() * 1e6), "auto")]
        for number, offset in enumerate([reset, right, timedelta(hours=-1), reset, ahead], 1):
            server.shift_clock(offset)
            now = datetime.now(UTC)
            server.write({"Pressure": float(number)}, now + offset)

            time_us, value = pull_history(kit, "Pressure", number + 1)[-1]
            assert value == number
            assert time_us / 1e6 == pytest.approx((now + max(offset, right)).timestamp(), abs=60)


def test_example_reports_refused_variables_and_stores_floats_as_their_decimals(server):
    floats = {"Oil": 21.1, "Fine": 1.0000001, "Count": 2.0**31, "Tiny": -1e-20}
    double = {"Double": 21.100000381469727}
    server.add_variables({name: ua.Variant(value, ua.VariantType.Float) for name, value in floats.items()}, START)
    server.add_variables(double | {"Locked": 1.0}, START)
    server.refuse("Locked")
    server.start()

    refusal = "'Locked'.*the server refuses 1 of the variables: BadAttributeIdInvalid'\\); it is left out"
    with open_kit(server) as kit:
        with pytest.warns(UserWarning, match=refusal):
            assert pull_history(kit, "Locked", 1)[0][1] == "unavailable"
        for name, value in (floats | double).items():
            assert pull_history(kit, name, 1) == [(START_US, value)]


@pytest.mark.extended
def test_example_reads_all_objects_of_a_server_that_demands_encryption(server, tmp_path):
    from asyncua.crypto.cert_gen import setup_self_signed_certificate
    from cryptography.x509.oid import ExtendedKeyUsageOID

    uses = [ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH]
    for name in ("press", "server"):
        files = (tmp_path / f"{name}.pem", tmp_path / f"{name}.der")
        asyncio.run(setup_self_signed_certificate(*files, f"urn:edgewater:{name}", "localhost", uses, {}))
    server.demand_encryption(tmp_path / "server.der", tmp_path / "server.pem")
    server.add_variables({"Mode": "auto"}, START)
    server.start()

    security = f"Basic256Sha256,SignAndEncrypt,{tmp_path}/press.der,{tmp_path}/press.pem,{tmp_path}/server.der"
    with open_kit(server, security=security, parent="i=85") as kit:
        assert pull_history(kit, "Press.Mode", 1) == [(START_US, "auto")]
        assert len(kit.rows("readings") + kit.rows("readings_text")) == 1


@pytest.mark.extended
@pytest.mark.timeout(600)
def test_deployed_example_stores_each_change_of_1000_nodes_once_across_a_server_restart(tmp_path):
    port = free_port()
    names = [f"Station{number // 100}.Sensor{number}" for number in range(1000)]
    expected = []

    def create_values() -> tuple[dict[str, float], datetime]:
        time = datetime.now(UTC)
        values = {name: len(expected) + index + 0.5 for index, name in enumerate(names)}
        expected.extend({"ts": time, "name": name, "value": value} for name, value in values.items())
        return values, time

    def wait_for_rows(sql: str, count: int) -> list[dict]:
        fleet.wait(lambda: len(fleet.query(sql)) >= count, f"{count} rows of {sql}", 3 * DEADLINE_S)
        return fleet.query(sql)

    def check_readings() -> None:
        assert wait_for_rows("SELECT ts, name, value FROM readings ORDER BY value", len(expected)) == expected

    with fleet_under_up(tmp_path) as fleet:
        fleet.add_device("press-1")
        shutil.copy(EXAMPLE, fleet.workspace)
        pack_with_dependencies(fleet.workspace / "wheels", "asyncua")

        with OpcUaServer(port) as server:
            server.add_variables(*create_values())
            server.start()
            fleet.run("config", "set", "press", f"url={server.url}", f"parent={PARENT}", f"user={USER}")
            fleet.run("config", "set", "press", "security=None")
            fleet.run("secrets", "set", "press", "password", stdin=PASSWORD)
            fleet.run("deploy", "press.py", "--to", "press-1", "--find-links", "wheels", "--trial", "3s")
            check_readings()
            for _ in range(3):
                server.write(*create_values())
            check_readings()

        gaps = wait_for_rows("SELECT name FROM readings_text WHERE value = 'unavailable'", len(names))
        assert sorted(row["name"] for row in gaps) == sorted(names)
        fleet.wait(lambda: "Connection" in str(fleet.devices["press-1"].status()), "the error in the status")

        with OpcUaServer(port) as server:
            server.add_variables(*create_values())
            server.start()
            check_readings()
            server.write(*create_values())
            check_readings()
