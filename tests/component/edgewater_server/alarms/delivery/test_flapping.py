"""A flapping alarm beside other alarms: the share of `per_hour`, turns and order at programs, and the warning."""

import random

import pytest

from edgewater_server.alarms.delivery import batches
from edgewater_server.alarms.delivery.delivery_queue import BATCH_DELAY_S, NotificationSender
from edgewater_server.alarms.receivers.notification import SENT, Outcome
from edgewater_server.alarms.service import AlarmService
from tests.component.edgewater_server.alarms.test_late_rows import Site
from tests.support.cases import as_extended, extended_except

MAIL = 'mail = "shift@plant.example"\n'
HOOK = 'http = "http://127.0.0.1/"\n'
WARM, COLD, BURNING = 9, 4, 900


class Store(Site):
    """A service whose attempts are recorded instead of sent. While `is_hanging`, they do not finish."""

    def configure(self, receiver, rule="above = 8\n"):
        self.file.write_text(
            '[mail]\nserver = "127.0.0.1"\nfrom = "edgewater@plant.example"\n'
            f'[to.shift]\n{receiver}[[alarms]]\nname = "warm"\nreading = "level"\nto = "shift"\n{rule}'
        )
        self.attempts, self.running, self.refused_numbers, self.is_hanging = [], [], set(), False
        sender = NotificationSender(self.clock, self.running.append)
        self.service = AlarmService(
            self.file, self.folder, self.lake, clock=self.clock, read_status=self._read_status, sender=sender
        )
        self.step()

    def _record(self, _receiver, messages):
        self.attempts.append([message.fields for message in messages])
        for message in messages:
            yield Outcome("refused with 400", is_refusal=True) if message.number in self.refused_numbers else SENT

    def step(self, after_s=1):
        self.clock.advance(after_s)
        self.service.run_once()
        while self.running and not self.is_hanging:
            self.running.pop().run(self._record)

    def measure(self, device, *values):
        """Send each value in a pass of its own."""
        for value in values:
            self.send(device, {0: value})
            self.step()

    def mail(self, device, *values):
        """Send the values, and wait until they may have been mailed."""
        self.measure(device, *values)
        self.step(BATCH_DELAY_S + 1)
        self.step()

    def flap_for_mails(self, count):
        for _ in range(count):
            self.mail("loose", WARM, COLD)

    def drain(self):
        self.is_hanging = False
        for _ in range(30):
            self.step()
            if not self.service.get_status_fields()["messages_waiting"]:
                break

    def list_devices(self):
        return [list(dict.fromkeys(fields["device"] for fields in attempt)) for attempt in self.attempts]

    def list_events(self, device):
        messages = [fields for attempt in self.attempts for fields in attempt if fields["device"] == device]
        return [(int(fields["number"]), fields["event"]) for fields in messages]

    def list_warnings(self):
        notices = self.service.get_status_fields()["notices"]
        return [notice["text"] for notice in notices if notice["kind"] == "flapping alarm"]


@pytest.fixture
def store(tmp_path):
    store = Store(tmp_path)
    with store.lake:
        yield store


@pytest.mark.parametrize(
    ("receiver", "severity"),
    [(MAIL, "warning"), *as_extended((MAIL, "critical"), ('chat = "json://127.0.0.1/"\n', "warning"))],
)
def test_flapping_alarm_leaves_a_third_of_the_mails_and_joins_those(store, receiver, severity):
    store.configure(receiver, f'above = 8\nseverity = "{severity}"\n')
    store.flap_for_mails(6)
    assert store.list_devices() == [["loose"]] * 4
    (warning,) = store.list_warnings()
    assert warning == (
        "alarm 'warm' of loose is flapping, so its messages to [to.shift] are delayed; "
        'give the rule ends_after = "5m", or more hysteresis with ends_below'
    )

    store.measure("freezer", WARM)
    store.mail("cellar", WARM)  # The old messages do not cut short the wait for more alarms.
    store.mail("freezer", COLD)
    store.mail("freezer", WARM)
    assert store.list_devices()[4:] == [["freezer", "cellar", "loose"], ["freezer"], ["freezer"]]
    assert store.list_events("loose") == [(number, "ended") for number in range(1, 7)]


def test_held_messages_are_sent_and_the_warning_ends_after_an_hour(store):
    store.configure(MAIL)
    store.flap_for_mails(4)
    store.mail("loose", WARM)
    assert len(store.attempts) == 4

    store.step(3600)
    store.step()
    assert store.list_events("loose")[4:] == [(5, "raised")]
    assert store.list_warnings() == []


def test_two_alarms_with_starts_and_ends_may_use_the_whole_budget(store):
    store.configure(MAIL + "per_hour = 4\n")
    for value in (WARM, COLD, WARM, COLD):
        store.mail("freezer", value)
    assert store.list_events("freezer") == [(1, "raised"), (1, "ended"), (2, "raised"), (2, "ended")]
    assert store.list_warnings() == []


def test_events_may_use_the_whole_budget(store):
    store.configure(MAIL + "per_hour = 6\n", 'above = 8\nlasts = "1s"\n')
    for _ in range(7):
        store.mail("button", WARM)
    assert len(store.attempts) == 6
    assert store.list_warnings() == []


@pytest.mark.parametrize("per_hour", [1, 2])
def test_flapping_alarm_gets_one_mail_of_a_small_budget(store, per_hour):
    store.configure(f"{MAIL}per_hour = {per_hour}\n")
    store.mail("loose", *[WARM, COLD] * 3)
    store.flap_for_mails(1)
    assert len(store.attempts) == 1
    assert len(store.list_warnings()) == per_hour - 1


def test_critical_flapping_alarm_that_joins_ordinary_mails_spends_no_critical_budget(store):
    fire = '[[alarms]]\nname = "fire"\nreading = "level"\nabove = 500\nseverity = "critical"\nto = "shift"\n'
    store.configure(MAIL + "per_hour = 3\n", f'above = 8\ndevice = "freezer"\n{fire}')
    for _ in range(3):
        store.mail("loose", *[BURNING, COLD] * 3)
    store.mail("freezer", WARM)
    store.mail("oven", BURNING)
    assert store.list_devices() == [["loose"], ["loose"], ["freezer", "loose"], ["oven"]]


def test_held_messages_do_not_displace_another_alarm_from_a_full_mail(store, monkeypatch):
    monkeypatch.setattr(batches, "BATCH_MESSAGES_MAX", 3)
    store.configure(MAIL + "per_hour = 2\n")
    store.mail("loose", *[WARM, COLD] * 3)
    store.mail("loose", *[WARM, COLD] * 3)
    store.mail("freezer", WARM)
    assert store.list_devices() == [["loose"], ["freezer", "loose"]]


def send_short_alarms(store, count):
    """Send alarms that are over when they are detected, and so have only an end."""
    store.clock.advance(2 * count)
    store.send("loose", {age_s: WARM if age_s % 2 else COLD for age_s in range(2 * count)})
    store.step()


def test_webhook_gets_another_alarm_after_one_turn_of_a_backlog(store):
    store.configure(HOOK)
    store.is_hanging = True
    send_short_alarms(store, 75)
    assert store.list_warnings() == []
    store.measure("freezer", WARM)
    store.step(5)
    (warning,) = store.list_warnings()
    assert warning.startswith("alarm 'warm' of loose is flapping")

    store.drain()
    assert [fields["device"] for fields in store.attempts[1]] == ["loose"] * 10 + ["freezer"]
    assert store.list_events("loose") == [(number, "ended") for number in range(1, 76)]
    assert store.list_warnings() == []


@pytest.mark.parametrize("seed", extended_except(range(2), 0))
def test_webhook_with_a_backlog_gets_each_devices_messages_in_order(store, seed):
    store.configure(HOOK)
    rng = random.Random(seed)
    counts = {"a": 0, "b": 0}
    for _ in range(24):
        device = rng.choice("aab")
        store.is_hanging = rng.random() < 0.85
        store.measure(device, COLD if counts[device] % 2 else WARM)
        counts[device] += 1

    store.drain()
    for device, count in counts.items():
        events = store.list_events(device)
        assert [event for _, event in events] == (["raised", "ended"] * count)[:count]
        assert events == sorted(events, key=lambda event: event[0])


def queue_three_alarms(store):
    """Queue two alarms of `loose` that are over and an open one, with the numbers 2 to 4."""
    store.is_hanging = True
    store.measure("other", WARM)
    store.measure("loose", WARM, COLD, WARM, COLD, WARM)


def test_webhook_with_per_hour_gets_a_backlog_in_two_attempts_and_the_open_alarm_last(store):
    store.configure(HOOK + "per_hour = 3\n")
    queue_three_alarms(store)
    store.drain()
    assert store.list_events("loose") == [(2, "raised"), (3, "raised"), (2, "ended"), (3, "ended"), (4, "raised")]


def test_refused_start_holds_back_its_own_end_but_no_later_alarm(store):
    store.configure(HOOK)
    store.refused_numbers = {"2"}
    queue_three_alarms(store)
    store.drain()
    events = [event for event in store.list_events("loose") if event != (2, "raised")]
    assert events == [(3, "raised"), (3, "ended"), (4, "raised")]


@pytest.mark.parametrize(
    ("rule", "remedy", "remedied"),
    [
        ("equals = 9\n", 'ends_after = "5m"', 'equals = 9\nends_after = "5m"\n'),
        (
            "above = 8\nholds = true\n",
            'for = "1m", or more hysteresis with ends_below',
            'above = 8\nholds = true\nfor = "1m"\n',
        ),
    ],
)
def test_suggested_remedy_is_valid_for_the_rule_and_stops_the_flapping(store, rule, remedy, remedied):
    store.configure(MAIL + "per_hour = 2\n", rule)
    store.mail("loose", *[WARM, COLD] * 3)
    (warning,) = store.list_warnings()
    assert warning.endswith(f"; give the rule {remedy}")

    store.configure(HOOK, remedied)
    store.drain()
    store.attempts.clear()
    store.measure("loose", *[WARM, COLD] * 3)
    assert len(store.list_events("loose")) <= 1
