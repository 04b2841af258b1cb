"""New alarms exceed the default `per_hour` after a growing pause. A written one is a hard limit."""

from itertools import pairwise

import pytest

from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.delivery.budgets import Budget, HourlyBudgets
from tests.component.edgewater_server.alarms.delivery.test_flapping import COLD, MAIL, WARM, Store
from tests.support.cases import extended_except


@pytest.fixture
def store(tmp_path):
    store = Store(tmp_path)
    with store.lake:
        yield store


def spend_six_mails(store):
    for device in "abc":
        store.mail(device, WARM)
        store.mail(device, COLD)
    assert len(store.attempts) == 6
    store.attempts.clear()


@pytest.mark.parametrize("severity", extended_except(["warning", "critical"], "critical"))
def test_new_alarm_exceeds_the_default_budget_and_an_end_only_joins_it(store, severity):
    store.configure(MAIL, f'above = 8\nseverity = "{severity}"\n')
    spend_six_mails(store)
    store.mail("vaccines", WARM)
    assert store.list_devices() == [["vaccines"]]

    store.mail("vaccines", COLD)
    store.step(700)
    assert len(store.attempts) == 1
    store.mail("cellar", WARM)
    assert store.list_devices()[1:] == [["cellar", "vaccines"]]


def test_written_per_hour_holds_back_a_new_alarm_for_the_rest_of_the_hour(store):
    store.configure(MAIL + "per_hour = 6\n")
    spend_six_mails(store)
    store.mail("vaccines", WARM)
    store.step(3400)
    assert store.attempts == []

    store.step(200)
    assert store.list_devices() == [["vaccines"]]


def test_alarm_that_ends_during_the_pause_is_mailed_but_a_flapping_one_waits(store):
    store.configure(MAIL)
    spend_six_mails(store)
    for _ in range(5):
        store.mail("loose", WARM, COLD)
        store.step(100)
    assert [event for _, event in store.list_events("loose")] == ["ended"] * 3


def test_an_hour_of_new_alarms_gives_few_mails_and_none_waits_over_ten_minutes(store):
    store.configure(MAIL)
    devices = 30
    interval_s = 3600 / devices
    waiting, waits_s = {}, []
    for index in range(devices + int(600 / interval_s) + 1):
        if index < devices:
            store.send(f"fridge-{index}", {0: WARM})
            waiting[f"fridge-{index}"] = index + 1
        count = len(store.attempts)
        store.step(interval_s)
        for attempt in store.attempts[count:]:
            waits_s += [(index + 1 - waiting.pop(fields["device"])) * interval_s for fields in attempt]

    assert waiting == {}
    assert max(waits_s) <= 600
    assert len(store.attempts) == 13


def test_constant_alarms_give_at_most_seventeen_mails_in_an_hour():
    receiver = Receiver("shift", "mail", ("shift@plant.example",), per_hour=6, is_per_hour_default=True)
    budgets = HourlyBudgets()
    sent_s = []
    for now_s in range(0, 3 * 3600, 10):
        if budgets.has_allowance(Budget.CRITICAL, 6, now_s) or budgets.may_exceed(Budget.CRITICAL, receiver, now_s):
            budgets.spend(Budget.CRITICAL, now_s)
            sent_s.append(now_s)

    pauses_s = [later - earlier for earlier, later in pairwise(sent_s)]
    assert pauses_s[5:12] == [10, 20, 40, 80, 160, 320, 600]
    assert max(pauses_s) == 600
    assert max(sum(start_s <= at_s < start_s + 3600 for at_s in sent_s) for start_s in sent_s) <= 17
