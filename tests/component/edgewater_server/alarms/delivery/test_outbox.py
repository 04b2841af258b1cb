"""The outbox and the sender on a simulated clock: where messages go after failures, edits and restarts."""

import stat
from datetime import timedelta
from types import SimpleNamespace

import msgspec
import pyarrow as pa
import pytest

from edgewater.system.clock import ManualClock
from edgewater_server.alarms.definition.audiences import choose_substitutes
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.message_fields import format_topic
from edgewater_server.alarms.delivery.delivery_queue import BATCH_DELAY_S, NotificationSender
from edgewater_server.alarms.delivery.outbox import NotificationOutbox
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.receivers.destinations import DestinationBook
from edgewater_server.alarms.receivers.failures import RetryLaterError
from edgewater_server.alarms.receivers.notification import SENT, Outcome
from edgewater_server.alarms.tracking.table import ALARMS, MESSAGES, SCHEMA, list_alarms
from edgewater_server.alarms.tracking.tracker import AlarmRecord
from lake.commits import open_commits

A, B, C = (f"https://{host}.example/hush" for host in "abc")
DAY_S = 86_400
MAIL = '[mail]\nserver = "mail.example"\nfrom = "alarms@plant.example"\n'
PERSON = f'{MAIL}[to.me]\nmail = "me@plant.example"\n'


def hook(*urls: str, name: str = "me") -> str:
    return f"[to.{name}]\nhttp = {list(urls)}\n"


def lamp(topic: str = "lamp", name: str = "me") -> str:
    return f'[to.{name}]\nmqtt = "{topic}"\nserver = "mqtt://broker.example"\ntext = "ON"\nover = "OFF"\n'


class World:
    """An outbox and a sender whose attempts run at once, against addresses that are `down` or refuse some devices."""

    def __init__(self, folder, receivers: str) -> None:
        self.folder, self.clock = folder, ManualClock()
        self.timeline = Timeline(self.clock)
        self.lake = open_commits(folder / "lake", create=True)
        self.tracker = SimpleNamespace(open={}, is_muted=lambda *_: False)
        self.tracker.list_open = self.tracker.open.values
        self.down, self.refused_devices, self.details = {}, set(), {}
        self.tried, self.arrived, self._records, self._unsaved = [], [], {}, []
        self.restart(receivers)

    def _parse(self, receivers: str):
        file = self.folder / "edgewater.toml"
        file.write_text('[[alarms]]\nname = "hot"\nsilent = "1m"\nto = []\n' + receivers)
        return AlarmConfig(file).receivers

    def save(self):
        """Write the alarms and messages to the lake, which is slow, and return a snapshot."""
        if self._unsaved:
            rows = [msgspec.structs.asdict(record) | {"changed_at": self.now} for record in self._records.values()]
            self.lake.write({MESSAGES: pa.concat_tables(self._unsaved), ALARMS: pa.Table.from_pylist(rows, SCHEMA)})
            self._unsaved = []
        return self.lake.snapshot()

    def restart(self, receivers: str) -> None:
        self.outbox = NotificationOutbox(
            self.save(), DestinationBook(self.folder / "book"), self._parse(receivers), self.timeline
        )
        self.sender = NotificationSender(self.clock, lambda attempt: attempt.run(self._transport))

    def edit(self, receivers: str) -> None:
        self.outbox.set_receivers(self._parse(receivers))

    @property
    def now(self):
        self.timeline.advance({})
        return self.timeline.now

    def _transport(self, receiver, messages):
        for message in messages:
            address = format_topic(receiver.places[0], message.fields)
            self.tried.append(address)
            if address in self.down:
                raise RetryLaterError("HTTP status 503", self.down[address])
            if message.fields["device"] in self.refused_devices:
                yield Outcome("refused with 400", is_refusal=True)
            else:
                self.arrived.append((address, message.fields["device"], message.fields["event"]))
                yield SENT

    def start(self, device: str = "oven", to: str = "me") -> None:
        record = self._records[device] = AlarmRecord(
            alarm=len(self._records) + 1, rule="hot", kind="limit", severity="warning", device=device, site="",
            reading="t", text="hot", subject="hot", since=self.now, condition_since=self.now, told=to,
        )  # fmt: skip
        self.tracker.open[record.key] = record
        self._notify(record)

    def end(self, device: str = "oven", state: str = "ended") -> None:
        record = self.tracker.open.pop(self._records[device].key)
        record.state = state
        self._notify(record)

    def _notify(self, record) -> None:
        self.outbox.add_events([(record, record.state, record.text)], lambda _: self.details, self.now)
        self.run()

    def run(self, after_s: float = 0.0) -> None:
        """Let time pass, and then do what the service does until nothing more is due."""
        self.clock.advance(after_s)
        for _ in range(4):
            self.clock.advance(0.001)
            self.sender.collect_outcomes(self.outbox, self.now)
            self._unsaved += self.outbox.take_changes(self.now).values()
            self.sender.send_due(self.outbox, self.tracker, self.now)

    def events_at(self, address: str) -> list[str]:
        return [event for at, _, event in self.arrived if at == address]

    def problem(self) -> str:
        return "; ".join(reason for _, reason in self.sender.problems.values())


@pytest.fixture(params=["edit", "restart"])
def change(request):
    """Apply new settings, to the running outbox or by a restart."""
    return getattr(World, request.param)


def test_failing_address_is_retried_alone_and_not_before_retry_after(tmp_path) -> None:
    world = World(tmp_path, hook(A, B))
    world.down[A] = 600
    world.start()
    assert world.problem() == "https://a.example: HTTP status 503"
    world.down.clear()
    world.run(599)
    assert world.tried == [A, B]
    world.run(2)
    assert (world.tried, world.problem()) == ([A, B, A], "")


def test_refused_alarm_is_retried_and_holds_back_only_its_own_end(tmp_path) -> None:
    world = World(tmp_path, hook(A))
    world.refused_devices.add("oven")
    world.start("oven")
    world.start("pump")
    world.run(2 * DAY_S)
    assert (world.arrived, world.problem()) == ([(A, "pump", "raised")], "refused with 400")
    world.refused_devices = {"fan"}
    world.start("fan")
    world.refused_devices.clear()
    world.end("fan")
    world.run(300)
    assert [event for _, device, event in world.arrived if device == "fan"] == ["raised", "ended"]
    assert ((A, "oven", "raised") in world.arrived, world.problem()) == (True, "")


def test_refused_alarm_is_abandoned_only_when_it_is_over_and_old(tmp_path) -> None:
    world = World(tmp_path, hook(A))
    world.refused_devices.add("oven")
    world.start()
    world.end()
    world.clock.jump(2 * DAY_S)
    world.run(300)
    assert world.problem() == "refused with 400"
    world.run(DAY_S)
    assert (world.problem(), any(world.outbox.waiting.values())) == ("", False)


@pytest.mark.parametrize("edited", [lamp(name="hall"), lamp("other"), lamp().split("text")[0], ""])
def test_lamp_goes_off_after_its_receiver_was_renamed_changed_or_removed(tmp_path, change, edited) -> None:
    world = World(tmp_path, lamp())
    world.start()
    change(world, edited)
    world.end()
    assert world.arrived == [("lamp", "oven", "raised"), ("lamp", "oven", "ended")]


def test_renamed_lamp_stays_on_until_the_alarms_of_both_names_have_ended(tmp_path, change) -> None:
    world = World(tmp_path, lamp())
    world.start("oven")
    change(world, lamp(name="hall"))
    world.start("pump", to="hall")
    world.end("pump")
    assert world.events_at("lamp") == ["raised", "raised"]
    world.end("oven")
    assert world.events_at("lamp")[-1] == "ended"


def test_lamp_goes_off_even_if_the_start_of_its_last_alarm_is_abandoned(tmp_path) -> None:
    world = World(tmp_path, lamp())
    world.start("oven")
    world.down["lamp"] = 0
    world.start("pump")
    world.run(300)
    world.end("oven")
    world.run(300)
    world.end("pump")
    world.run(2 * DAY_S)
    world.down.clear()
    world.run(300)
    assert world.events_at("lamp") == ["raised", "ended"]


def test_end_goes_to_the_topic_of_the_start_after_the_device_was_renamed(tmp_path, change) -> None:
    world = World(tmp_path, lamp("lamp/{name}"))
    world.details = {"name": "old"}
    world.start()
    world.details = {"name": "new"}
    change(world, lamp("lamp/{name}"))
    world.end()
    assert world.events_at("lamp/old") == ["raised", "ended"]


def test_corrected_address_gets_the_alarm_that_the_mistyped_one_missed(tmp_path, change) -> None:
    world = World(tmp_path, hook(A, B))
    world.down[A] = 0
    world.start()
    change(world, hook(C, B))
    world.run()
    assert world.problem() == ""
    world.end()
    assert world.events_at(B) == world.events_at(C) == ["raised", "ended"]
    assert world.problem() == ""


def test_end_also_goes_to_the_new_url_if_the_old_one_no_longer_works(tmp_path, change) -> None:
    world = World(tmp_path, hook(A))
    world.start()
    change(world, hook(f"{A}-new"))
    world.down[A] = 0
    world.end()
    world.run(300)
    assert world.events_at(f"{A}-new") == ["ended"]
    assert world.problem() == "https://a.example (no longer in the settings): HTTP status 503"
    world.run(DAY_S)
    assert world.problem() == ""


def test_batch_delay_and_order_survive_a_clock_that_is_set_back(tmp_path, change) -> None:
    world = World(tmp_path, PERSON)
    world.start("oven")
    world.clock.jump(-3600)
    world.start("pump")
    change(world, PERSON)
    world.run()
    assert world.arrived == []
    world.run(BATCH_DELAY_S)
    assert [device for _, device, _ in world.arrived] == ["oven", "pump"]


@pytest.mark.parametrize("step_s", [2 * DAY_S, -DAY_S])
def test_clock_step_before_a_restart_changes_no_age(tmp_path, step_s) -> None:
    world = World(tmp_path, hook(A))
    world.down[A] = 0
    world.start()
    world.end()
    world.run(200)
    world.clock.jump(step_s)
    world.restart(hook(A))
    world.run()
    assert (world.now - world.sender.problems["me"][0]).total_seconds() == pytest.approx(200, abs=1)
    world.run(10)
    world.down.clear()
    world.run(300)
    assert world.events_at(A) == ["raised", "ended"]


@pytest.mark.parametrize(("waited_s", "events"), [(0, []), (BATCH_DELAY_S, ["taken back"])])
def test_person_gets_a_retraction_only_if_the_start_may_have_arrived(tmp_path, waited_s, events) -> None:
    world = World(tmp_path, PERSON)
    world.down["me@plant.example"] = 0
    world.start()
    world.run(waited_s)
    world.end(state="taken back")
    world.down.clear()
    world.run(300)
    assert world.events_at("me@plant.example") == events


def test_removed_person_gets_the_end_after_their_quiet_hours(tmp_path) -> None:
    world = World(tmp_path, PERSON + 'quiet = "Wed"\n[alarm]\ntimezone = "UTC"\n')
    assert f"{world.now:%a}" == "Tue"
    world.start()
    world.run(BATCH_DELAY_S)
    world.clock.advance(DAY_S)
    world.restart("")
    world.end()
    world.run(BATCH_DELAY_S)
    assert world.events_at("me@plant.example") == ["raised"]
    world.run(DAY_S)
    assert world.events_at("me@plant.example") == ["raised", "ended"]


def test_restart_keeps_each_addresses_state_and_the_lake_has_no_secret(tmp_path) -> None:
    world = World(tmp_path, hook(A, B))
    world.down[A] = 0
    world.start()
    world.clock.advance(200)
    world.restart(hook(A, B))
    world.sender.collect_outcomes(world.outbox, world.now)
    assert world.now - world.sender.problems["me"][0] >= timedelta(seconds=200)
    (alarm,) = list_alarms(world.save(), world.now)
    assert alarm["told"] == "me (https://a.example: failing: HTTP status 503)"
    world.down.clear()
    world.run()
    assert world.events_at(A) == world.events_at(B) == ["raised"]
    assert "hush" not in str(world.save().query(f"FROM {MESSAGES}_partials").dicts())
    assert stat.S_IMODE((tmp_path / "book").stat().st_mode) == 0o600


def test_old_alarm_is_tried_after_a_restart_before_it_is_abandoned(tmp_path) -> None:
    world = World(tmp_path, hook(A))
    world.down[A] = 0
    world.start()
    world.end()
    world.clock.advance(2 * DAY_S)
    world.down.clear()
    world.restart(hook(A))
    world.run()
    assert world.events_at(A) == ["raised", "ended"]


def test_failure_outlasts_its_abandoned_messages_until_the_receiver_is_edited(tmp_path) -> None:
    world = World(tmp_path, hook(A))
    world.down[A] = 0
    world.start()
    world.end()
    world.run(2 * DAY_S)
    assert (world.problem(), any(world.outbox.waiting.values())) == ("HTTP status 503", False)
    world.edit(hook(A) + 'secret = "env:KEY"')
    world.run()
    assert world.problem() == ""


def test_alarms_are_sent_although_the_file_of_destinations_cannot_be_written(tmp_path, caplog) -> None:
    (tmp_path / "book").mkdir()
    world = World(tmp_path, hook(A))
    world.start()
    assert world.events_at(A) == ["raised"]
    assert "book cannot be written" in caplog.text


def test_message_that_was_moved_away_and_back_survives_a_restart(tmp_path) -> None:
    world = World(tmp_path, hook(A))
    world.down = {A: 0, B: 0}
    world.start()
    for url in (B, A):
        world.edit(hook(url))
        world.run()
    world.restart(hook(A))
    world.down.clear()
    world.run()
    assert world.arrived == [(A, "oven", "raised")]


def test_without_the_file_of_destinations_the_end_goes_to_the_current_address(tmp_path) -> None:
    world = World(tmp_path, hook(A))
    world.start()
    (tmp_path / "book").write_text("damaged")
    world.restart(hook(B))
    world.end()
    assert world.events_at(B) == ["ended"]


def test_removed_url_is_forgotten_once_no_alarm_needs_it(tmp_path) -> None:
    world = World(tmp_path, hook(A))
    world.start()
    world.restart(hook(B))
    world.end()
    world.restart(hook(B))
    assert A not in (tmp_path / "book").read_text()


@pytest.mark.parametrize(("failing", "told"), [("a", {"b"}), ("c", {"a", "b", "shift"}), ("shift", {"b", "shift"})])
def test_failure_is_told_to_the_receivers_of_the_same_rules_or_else_to_all(tmp_path, failing, told) -> None:
    rules = "".join(
        f'[[alarms]]\nname = "{to}"\nsilent = "1m"\nto = {to}\n' for to in (["a", "b"], ["c", "lamp"], ["shift", "b"])
    )
    shift = f'{MAIL}[to.shift]\nmail = ["day@plant.example", "night@plant.example"]\n'
    file = tmp_path / "edgewater.toml"
    file.write_text(rules + shift + lamp(name="lamp") + "".join(hook(A, name=name) for name in "abc"))
    assert choose_substitutes(AlarmConfig(file), failing) == told


@pytest.mark.parametrize("is_one_open", [False, True])
def test_lamp_gets_no_command_of_an_alarm_that_ended_during_an_outage(tmp_path, change, is_one_open) -> None:
    world = World(tmp_path, lamp())
    world.down["lamp"] = 60
    for device in ("oven", "pump"):
        world.start(device)
        world.end(device)
    if is_one_open:
        world.start("fan")
    change(world, lamp())
    world.down.clear()
    world.run(61)
    assert world.events_at("lamp") == (["raised"] if is_one_open else ["ended", "ended"])


def test_lamp_gets_no_command_whose_end_release_0_7_has_dropped(tmp_path) -> None:
    world = World(tmp_path, lamp())
    world.down["lamp"] = 60
    world.start()
    world.end()
    [_, end] = [message for waiting in world.outbox.waiting.values() for message in waiting.values()]
    world.outbox.record_outcome(end, "another alarm lasts", world.now)
    world.run()
    world.down.clear()
    world.restart(lamp())
    world.run()
    assert world.arrived == []


@pytest.mark.parametrize("is_removed", [False, True])
def test_receiver_has_recovered_only_after_a_delivery(tmp_path, is_removed) -> None:
    world = World(tmp_path, hook(A))
    world.down[A] = 60
    world.start()
    world.down.clear()
    world.edit("" if is_removed else hook(A))
    world.run(61)
    assert (world.problem(), world.sender.recovered) == ("", set() if is_removed else {"me"})


def test_receiver_with_quiet_hours_is_unchanged_by_a_reload(tmp_path) -> None:
    text = PERSON + 'quiet = "22:00-06:00"\n[project]\ntimezone = "Europe/Vienna"'
    world = World(tmp_path, text)
    assert world._parse(text) == world._parse(text) != world._parse(text.replace("22", "23"))
