"""A device whose certificate expired long ago returns to a real server, and sends what it has measured meanwhile."""

import time
from contextlib import closing
from pathlib import Path

import pytest

from edgewater.tls.identity import read_certificate_info
from edgewater.tls.identity_files import RENEWAL
from edgewater_server.fleet.ca.authority import CertificateAuthority
from edgewater_server.fleet.ca.x509 import derive_public_key, generate_key
from tests.support.fakes.identities import DAY_S, write_identity
from tests.support.processes import Product, edgewater
from tests.support.services.fleet import fleet_under_up
from tests.support.wait import until

COUNTER = """
import itertools
from edgewater import every

numbers = itertools.count()

@every(0.1)
def counter():
    return {"number": next(numbers)}
"""


@pytest.mark.extended
@pytest.mark.timeout(600)
@pytest.mark.parametrize("once", [False, True])
def test_device_spools_while_it_is_retired_and_then_sends_its_backlog_exactly_once(tmp_path: Path, once: bool) -> None:
    folder = tmp_path / "pump-7"
    identity = folder / "identity"
    with fleet_under_up(tmp_path) as fleet:
        with closing(CertificateAuthority(fleet.ca_dir)) as authority:
            key = generate_key()
            granted = authority.issue("pump-7", (), derive_public_key(key), int(time.time()) - 365 * DAY_S)
            write_identity(identity, key, granted)
            (identity / RENEWAL).write_text(authority.store.setting("url"))
            broker = authority.store.setting("mqtt")
        words = ["agent", "run", fleet.write("counter.py", COUNTER), "--mqtt", f"mqtts://{broker}"]
        words += ["--identity", identity, "--dir", folder, "--run-dir", folder]

        fleet.run("devices", "set", "pump-7", "expected=retired", "--new")
        with Product(folder, "agent-pump-7", edgewater(*words, "--drain-timeout-s", "0")) as agent:
            agent.ready()
            until(lambda: "pump-7 is retired" in agent.tail(), what="the reason in the agent's log")
            until(lambda: (agent.status() or {})["rows_accepted"], what="a backlog")
            agent.terminate()
        backlog = (agent.status() or {})["rows_accepted"]
        assert read_certificate_info(identity).until_s < time.time()

        fleet.run("devices", "set", "pump-7", "expected=yes")
        if once:
            fleet.run(*words, "--once")
        else:
            with Product(folder, "agent-pump-7", edgewater(*words)) as agent:
                until(lambda: (agent.status() or {}).get("rows_durable"), what="the device to return")
                assert agent.terminate() == 0

        sql = "SELECT list(value ORDER BY value) AS numbers FROM readings WHERE name = 'number' GROUP BY epoch"
        until(lambda: len(fleet.query(sql)) == 2, what="the rows of both runs")
        first_run, second_run = (row["numbers"] for row in fleet.query(f"{sql} ORDER BY min(ts)"))
        assert first_run == [*range(backlog)]
        assert second_run == [*range(len(second_run))]
