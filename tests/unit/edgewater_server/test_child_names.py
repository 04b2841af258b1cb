"""Only a gateway's batch of children can make a device name with `~`, and only below the gateway's own name."""

import json
import time
from contextlib import closing
from pathlib import Path

import pytest

from edge_agent.file_import.imports.import_store import ImportStore
from edgewater.errors import DecodeError, RejectError
from edgewater.protocol import wire
from edgewater.protocol.dedup import PartitionDedup
from edgewater_server.fleet.ca.sensor_passwords import add_sensor
from edgewater_server.fleet.ca.x509 import generate_key
from edgewater_server.fleet.controller.targets import parse_targets
from stream_jobs.jobs.loader import load_job
from stream_jobs.worker.rows.micro_batch import PhaseTimer, process_micro_batch
from tests.support.data.child_batches import children_body, children_message
from tests.support.data.mapped_rows import RECEIVED_US, make_decoder
from tests.support.fakes.identities import TestedAuthority
from tests.support.fakes.worker_fakes import ALL_MINE, epoch, records_of

CHILD = "gw1~meter-7"


def list_devices(message: bytes) -> dict[str, list[str]]:
    dedups = {0: PartitionDedup(0, ALL_MINE)}
    appends = process_micro_batch(load_job(), dedups, {0: records_of(0, [message])}, PhaseTimer()).appends
    return {table: appends[table]["device"].to_pylist() for table in ("readings", "dead_letters") if table in appends}


@pytest.mark.parametrize("name", ["", ".", "..", "../gw2", "gw2~a", "~", "a\0", "a\n", "a\uff5eb", "x" * 125])
def test_invalid_child_name_is_the_gateways_dead_letter_and_costs_no_other_row(name: str) -> None:
    assert list_devices(children_message("gw1", 1, [name, "a"])) == {"readings": ["gw1~a"], "dead_letters": ["gw1"]}


def test_child_with_the_name_of_another_device_stays_below_its_gateway() -> None:
    assert list_devices(children_message("gw1", 1, ["gw2", "gw1"])) == {"readings": ["gw1~gw2", "gw1~gw1"]}


def test_device_column_in_an_ordinary_batch_names_no_device() -> None:
    message = wire.encode_batch(children_body(["gw2"]), device="gw1", epoch=epoch(), seq=1, rows=1, stream="readings")
    assert list_devices(message) == {"dead_letters": ["gw1"]}


def test_header_cannot_name_a_child(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(wire, "check_device", str)
        message = children_message(CHILD, 1, ["a"])
    with pytest.raises(DecodeError, match="names a child"):
        wire.parse_message_header(message)


@pytest.mark.parametrize("template", ["{1}", "{field:id}", CHILD])
def test_mapping_replaces_the_separator(template: str) -> None:
    decoder = make_decoder(f'topic = "tele/+"\ndevice = "{template}"\nfields = ["power"]')
    items = decoder.decode(f"tele/{CHILD}", json.dumps({"id": CHILD, "power": 1}).encode(), RECEIVED_US)
    assert [item.device for item in items] == ["gw1-meter-7"]


def test_import_replaces_the_separator(tmp_path: Path) -> None:
    with closing(ImportStore(tmp_path)) as store:
        assert store.resolve_device(CHILD) == "gw1-meter-7"


def test_child_gets_no_certificate_password_or_deployment(tmp_path: Path) -> None:
    authority = TestedAuthority(tmp_path, int(time.time()))
    with pytest.raises(RejectError, match="names a child of the gateway gw1"):
        authority.enrol(CHILD, generate_key())
    with pytest.raises(RejectError, match="names a child of the gateway gw1"):
        add_sensor(tmp_path / "passwords", CHILD)
    with pytest.raises(RejectError, match="names a child of the gateway gw1"):
        parse_targets(None, "f", f"pump-7,{CHILD}")
    with pytest.raises(RejectError, match="selects children, which take no deployments"):
        parse_targets(None, "f", "gw1~meter-?")
