"""Test that two senders of one short name become two devices, and that each keeps its device."""

import argparse
import json
from unittest import mock

import msgspec
import pytest

from edgewater.errors import StopError
from edgewater.protocol.fixed_phrases import format_mapping_prefix
from edgewater.system.clock import ManualClock
from stream_jobs.cli.mapping import add_commands
from stream_jobs.dead_letters.mapped_messages import decode_letter
from stream_jobs.ingest.mappings.dead_letter_encoder import DeadLetterEncoder
from stream_jobs.ingest.mappings.decoding.device_owners import DeviceOwner, DeviceOwners, PresetSender
from stream_jobs.ingest.mappings.enrolled_devices import Enrollment
from stream_jobs.ingest.mappings.history.mapped_file import open_mapped_file
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.ingest.mappings.owner_file import OwnerFile, read_owners
from stream_jobs.ingest.mappings.standby.election import Election, Offer, elect_owners
from stream_jobs.ingest.mappings.standby.shared_owners import SHARED_MAX, SharedOwners, select_shared
from stream_jobs.presence.expectations import Expectations, write_expectations
from tests.support.data.mapped_rows import RECEIVED_US, make_decoder
from tests.support.fakes.mapping_service import open_service

OWNTRACKS = 'preset = "owntracks"'
PLACE = {"lat": 48.2}
ANNA = PresetSender("owntracks", "anna/phone", "phone")
BEN = PresetSender("owntracks", "ben/phone", "phone")


def send(service, topic, payload=PLACE):
    (device,) = {row[0] for row in service.send(topic, payload)}
    return device


def decode_device(decoder, topic, payload=b'{"value": 1}'):
    (item,) = decoder.decode(topic, payload, RECEIVED_US)
    return item.device


def make_handler(keys, alerts):
    clock = ManualClock()
    mapping = make_decoder(keys).mapping
    return MappingMessageHandler(mapping, 65536, clock, alerts.append, DeadLetterEncoder(clock, print), print)


@pytest.mark.parametrize(
    ("preset", "topic", "payload", "short", "full"),
    [
        ("owntracks", "owntracks/{}/phone", PLACE, "phone", "b-phone"),
        ("sparkplug", "spBv1.0/g/DDATA/{}/PLC", {"metrics": [{"name": "n", "value": 1}]}, "PLC", "g-b-PLC"),
        ("victron", "N/{}/battery/0/Soc", {"value": 1}, "battery-0", "b-battery-0"),
        ("zwave", "zwave/{}/sensor/meter/endpoint_0/value", {"value": 1}, "sensor", "b-sensor"),
        ("tasmota", "tele/{}/plug/SENSOR", {"A": 1}, "plug", "b-plug"),
        ("esphome", "{}/attic/sensor/humidity/state", 40, "attic", "b-attic"),
    ],
)
def test_second_sender_gets_its_full_name_even_if_it_is_first_after_a_kill(
    tmp_path, preset, topic, payload, short, full
):
    keys = f'preset = "{preset}"\ntopic = "#"'
    with open_service(tmp_path, keys) as service:
        assert send(service, topic.format("a"), payload) == short
        service.service._flush()
    with open_service(tmp_path, keys) as service:
        assert [send(service, topic.format(sender), payload) for sender in "baba"] == [full, short] * 2


@pytest.mark.parametrize(
    ("preset", "topics"),
    [
        ("tasmota", ["tele/plug/SENSOR", "stat/plug/POWER", "tele/plug/LWT"]),
        ("tasmota", ["home/tele/plug/SENSOR", "home/stat/plug/POWER"]),
        ("esphome", ["a/plug/sensor/x/state", "a/plug/climate/hall/mode/state"]),
        ("zwave", ["zwave/a/plug/meter/endpoint_0/value/1", "zwave/a/plug/switch/endpoint_1/state"]),
    ],
)
def test_all_topics_of_one_sender_give_one_device(preset, topics):
    decoder = make_decoder(f'preset = "{preset}"\ntopic = "#"')
    assert {decode_device(decoder, topic) for topic in topics} == {"plug"}


def test_own_device_template_alone_decides():
    decoder = make_decoder(f'{OWNTRACKS}\ndevice = "{{2}}"')
    assert {decode_device(decoder, f"owntracks/{user}/phone") for user in "ab"} == {"phone"}


def test_full_name_that_is_taken_ends_with_a_digest():
    decoder = make_decoder(OWNTRACKS)
    devices = [decode_device(decoder, f"owntracks/{sender}") for sender in ("a/phone", "a/b-phone", "b/phone")]
    assert devices[:2] == ["phone", "b-phone"]
    assert devices[2].startswith("b-phone-")


def test_burst_tells_new_senders_apart_and_alerts_once():
    alerts = []
    handler = make_handler('preset = "victron"', alerts)
    topics = [f"N/{portal}/battery/0/Soc" for portal in "abab"]
    add = mock.Mock(return_value=4)
    for _ in range(2):
        assert handler.handle_uniform(topics, [b'{"value": 1.5}'] * 4, [RECEIVED_US] * 4, add) == 4
        assert add.call_args.args[0].devices == ["battery-0", "b-battery-0"] * 2
    assert ["is stored as the device b-battery-0" in alert for alert in alerts] == [True]


@pytest.mark.parametrize("payload", [b"", b"{", b'{"_type": "lwt"}', b'{"_type": "waypoint", "lat": 1}'])
def test_message_without_rows_takes_no_name(payload):
    handler = make_handler(OWNTRACKS, [])
    assert handler.handle("owntracks/a/phone", payload, RECEIVED_US)[0] == []
    assert decode_device(handler.decoder, "owntracks/b/phone") == "phone"
    assert decode_device(handler.decoder, "owntracks/a/phone") == "a-phone"


def test_refused_sender_takes_no_name():
    handler = make_handler('preset = "esphome"\ntopic = "#"', [])
    topic = "hall/attic/sensor/x/state"
    sender = Enrollment(logins=frozenset({"hall", "attic"})).find_sender(topic, RECEIVED_US)
    assert handler.handle(topic, b"1", RECEIVED_US, sender=sender)[0] == []
    assert decode_device(handler.decoder, "attic/sensor/x/state") == "attic"
    assert decode_device(handler.decoder, topic) == "hall-attic"


def test_old_message_of_an_erased_device_takes_no_name():
    handler = make_handler(OWNTRACKS, [])
    assert handler.handle("owntracks/a/phone", b'{"lat": 1}', RECEIVED_US, erased={"phone"})[0] == []
    assert decode_device(handler.decoder, "owntracks/b/phone") == "phone"


def test_owner_is_saved_before_its_batch_is_passed_on(tmp_path):
    with open_service(tmp_path, OWNTRACKS) as unconnected:
        send(unconnected, "owntracks/anna/phone")
        service = unconnected.service
        saved = []

        def put(_batch):
            saved.extend(read_owners(tmp_path).list_owners())

        with (
            mock.patch.object(service._collector, "take_batches", return_value=[mock.Mock()]),
            mock.patch.object(service._log_writer, "put", put),
        ):
            service._flush()
    assert [owner.sender for owner in saved] == [ANNA]


@pytest.mark.parametrize(("field", "key"), [("retired_us", "phone"), ("deleted_us", "ph*")])
def test_forgotten_device_frees_its_name_once(tmp_path, field, key):
    clock = ManualClock()
    with open_service(tmp_path, OWNTRACKS, clock) as service:
        assert [send(service, f"owntracks/{user}/phone") for user in "ab"] == ["phone", "b-phone"]
        write_expectations(tmp_path, Expectations(**{field: {key: clock.time_us()}}))
        service.service._write_devices()
        assert [send(service, f"owntracks/{user}/phone") for user in "bca"] == ["b-phone", "phone", "a-phone"]
        service.service._flush()
    with open_service(tmp_path, OWNTRACKS, clock) as service:
        service.service._write_devices()
        assert send(service, "owntracks/d/phone") == "d-phone"


def test_replay_uses_the_saved_names(tmp_path):
    with open_service(tmp_path, OWNTRACKS) as service:
        send(service, "owntracks/anna/phone")
        service.service._flush()
    letter = decode_letter(
        [make_decoder(OWNTRACKS).mapping],
        65536,
        topic="owntracks/ben/phone",
        payload=json.dumps(PLACE).encode(),
        reason=f"{format_mapping_prefix('m')}too large",
        received_us=RECEIVED_US,
        enrollment=None,
        owners=read_owners(tmp_path),
    )
    assert [item.device for item in letter.items] == ["ben-phone"]


def test_check_and_import_use_the_names_of_the_project(tmp_path, capsys):
    file = OwnerFile(str(tmp_path / "edgewater-data/run"), "mapping", print, ManualClock())
    file.owners.claim_device(ANNA)
    file.save()
    config = tmp_path / "edgewater.toml"
    config.write_text(f'[[mappings]]\nname = "m"\n{OWNTRACKS}')

    parser = argparse.ArgumentParser()
    add_commands(parser)
    message = ["--topic", "owntracks/ben/phone", "--payload", json.dumps(PLACE)]
    arguments = parser.parse_args(["check", "--config", str(config), "--json", *message])
    assert arguments.run(arguments) == 0
    assert json.loads(capsys.readouterr().out)["device"] == "ben-phone"

    recording = open_mapped_file(tmp_path / "heard.txt", config, "m", "")
    assert decode_device(recording._decoder, "owntracks/ben/phone") == "ben-phone"


def test_damaged_file_is_reported_by_the_service_and_stops_a_reader(tmp_path):
    (tmp_path / "mapping.device-owners").write_text("[[")
    alerts = []
    OwnerFile(str(tmp_path), "mapping", alerts.append, ManualClock())
    assert ["cannot be read" in alert for alert in alerts] == [True]
    with pytest.raises(StopError, match="cannot be read"):
        read_owners(tmp_path)


def test_failed_write_is_reported_once_and_repeated(tmp_path):
    alerts = []
    file = OwnerFile(str(tmp_path), "mapping", alerts.append, ManualClock())
    file.owners.claim_device(ANNA)
    with mock.patch("os.fsync", side_effect=OSError("full")):
        file.save()
        file.save()
    file.save()
    assert ["cannot be written" in alert for alert in alerts] == [True]
    assert read_owners(tmp_path).find_device(BEN) == "ben-phone"


def test_hosts_that_have_given_one_name_agree_on_the_earlier_sender():
    clock = ManualClock()
    hosts = {name: DeviceOwners(clock=clock) for name in ("first", "second", "standby")}
    hosts["second"].claim_device(ANNA)
    clock.advance(1)
    hosts["first"].claim_device(BEN)

    offers = {name: Offer(name, device_owners=SharedOwners(owners).offered) for name, owners in hosts.items()}
    election = msgspec.json.decode(msgspec.json.encode(elect_owners(offers)), type=Election)
    for owners in hosts.values():
        owners.adopt(election.device_owners)
        assert [owners.claim_device(sender) for sender in (BEN, ANNA)] == ["ben-phone", "phone"]


def test_partner_does_not_bring_back_a_forgotten_owner():
    owners = DeviceOwners()
    owners.release_forgotten([{"phone": 5}], {})
    owners.adopt([DeviceOwner(*ANNA, "phone", 1)])
    assert owners.claim_device(BEN) == "phone"


def test_contested_names_are_shared_before_older_ones():
    older = [DeviceOwner("tasmota", f"p{number}", f"p{number}", f"p{number}", 1) for number in range(SHARED_MAX)]
    contested = (DeviceOwner(*ANNA, "phone", 2), DeviceOwner(*BEN, "ben-phone", 3))
    shared = select_shared([*older, *contested])
    assert (shared[:2], len(shared)) == (contested, SHARED_MAX)
