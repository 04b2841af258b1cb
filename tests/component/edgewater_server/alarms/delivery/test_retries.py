"""When a failed message is sent again, on a simulated clock."""

from dataclasses import replace

import pytest

from edgewater.errors import StopError
from edgewater_server.alarms.delivery.delivery_queue import BATCH_DELAY_S
from edgewater_server.alarms.receivers.destinations import Destination
from edgewater_server.alarms.receivers.failures import RetryLaterError, UnconfirmedError
from edgewater_server.alarms.receivers.notification import SENT
from tests.component.edgewater_server.alarms.delivery.test_outbox import DAY_S, PERSON, A, World, hook, lamp
from tests.support.services.receivers import message

LATE = UnconfirmedError("no answer")


class FailingWorld(World):
    """Its address gets a request, and then raises `error` if that is set. `requests` has their devices and events."""

    def __init__(self, folder, receivers, error) -> None:
        self.error, self.requests = error, []
        super().__init__(folder, receivers)

    def _transport(self, receiver, messages):
        for request in [messages] if receiver.is_person else [[one] for one in messages]:
            self.requests.append(", ".join(f"{one.fields['device']} {one.fields['event']}" for one in request))
            if self.error is not None:
                raise self.error
            yield from [SENT] * len(request)

    def assert_pauses(self, *pauses_s) -> None:
        for pause_s in pauses_s:
            count = len(self.requests)
            self.run(pause_s - 0.5)
            assert len(self.requests) == count, f"a request came before {pause_s} s"
            self.run(0.5)
            assert len(self.requests) == count + 1, f"no request came after {pause_s} s"


def test_person_gets_an_unconfirmed_message_once_more_and_then_rarely(tmp_path) -> None:
    world = FailingWorld(tmp_path, PERSON, LATE)
    world.start()
    world.assert_pauses(BATCH_DELAY_S, 1, *(300 * 2**doublings for doublings in range(9)), DAY_S, DAY_S)
    assert world.problem() == "no answer"
    world.error = None
    world.assert_pauses(DAY_S)
    assert world.problem() == ""


def test_program_gets_an_unconfirmed_message_at_least_hourly_and_its_end_afterwards(tmp_path) -> None:
    world = FailingWorld(tmp_path, hook(A), LATE)
    world.start()
    world.end()
    world.assert_pauses(1, 300, 600, 1200, 2400, 3600, 3600)
    world.error = None
    world.run(3600)
    assert world.requests == ["oven raised"] * 9 + ["oven ended"]


def test_new_alarms_and_ends_pass_an_unconfirmed_message_and_are_still_combined(tmp_path) -> None:
    world = FailingWorld(tmp_path, PERSON, LATE)
    world.start("oven")
    world.assert_pauses(BATCH_DELAY_S, 1)
    world.start("pump")
    world.start("fan")
    world.assert_pauses(BATCH_DELAY_S, 1)
    world.end("oven")
    world.assert_pauses(BATCH_DELAY_S, 1)
    assert world.requests == ["oven raised"] * 2 + ["pump raised, fan raised"] * 2 + ["oven ended"] * 2


def test_only_the_message_in_flight_is_unconfirmed(tmp_path) -> None:
    world = FailingWorld(tmp_path, hook(A), RetryLaterError("down", 100))
    for device in ("oven", "pump", "fan"):
        world.start(device)
    world.error = LATE
    world.run(100)
    assert world.requests[1:] == ["oven raised", "pump raised", "fan raised"]


def test_failures_do_not_use_up_the_hourly_limit(tmp_path) -> None:
    world = FailingWorld(tmp_path, PERSON + "per_hour = 1\n", LATE)
    world.start("oven")
    world.assert_pauses(BATCH_DELAY_S, 1)
    world.error = None
    world.start("pump")
    world.assert_pauses(BATCH_DELAY_S)
    assert world.requests[-1] == "pump raised"


def test_program_that_never_confirms_still_gets_the_end(tmp_path) -> None:
    world = FailingWorld(tmp_path, hook(A), LATE)
    world.start()
    world.end()
    world.run(DAY_S + 1)
    assert (world.requests, any(world.outbox.waiting.values())) == (["oven raised", "oven ended"], False)


def test_lamp_keeps_the_short_pauses(tmp_path) -> None:
    world = FailingWorld(tmp_path, lamp(), LATE)
    world.start()
    world.assert_pauses(1, 2, 4)


def test_exported_rows_keep_their_order_and_the_short_pauses(tmp_path) -> None:
    world = FailingWorld(tmp_path, hook(A), LATE)
    destination = Destination("me", "https://a.example")
    for name in ("first", "second"):
        world.outbox.add(replace(message(device=name), id=name, destination=destination, through=print))
    world.run()
    world.assert_pauses(1, 2, 4)
    assert set(world.requests) == {"first raised"}


@pytest.mark.parametrize(("kind", "third_s"), [(RetryLaterError, 240), (UnconfirmedError, 300)])
def test_request_for_fewer_requests_also_holds_new_alarms_for_a_minute(tmp_path, kind, third_s) -> None:
    world = FailingWorld(tmp_path, PERSON, kind("429", is_throttled=True))
    world.start("oven")
    world.assert_pauses(BATCH_DELAY_S)
    world.start("pump")
    world.assert_pauses(60, 120, third_s)


def test_pause_after_a_429_starts_at_a_minute_after_an_outage_and_is_bounded(tmp_path) -> None:
    world = FailingWorld(tmp_path, hook(A), RetryLaterError("503"))
    world.start()
    world.assert_pauses(1, 2)
    world.error = RetryLaterError("429", is_throttled=True)
    world.assert_pauses(4, 60, 120, 240, 480, 960, 1920, 3600, 3600)


def test_restarts_repeat_an_unconfirmed_message_at_most_every_five_minutes(tmp_path) -> None:
    world = FailingWorld(tmp_path, PERSON, LATE)
    world.start()
    world.assert_pauses(BATCH_DELAY_S, 1, 300)
    for _ in range(2):
        world.restart(PERSON)
        world.run(100)
        assert (len(world.requests), world.problem()) == (3, "no answer")
    world.assert_pauses(100, 1200)


def test_edit_of_a_python_receivers_file_ends_the_pause(tmp_path) -> None:
    receiver = '[to.me]\npython = "to_db.py:store"\n'
    (tmp_path / "to_db.py").write_text("def store(messages): raise KeyError\n")
    world = FailingWorld(tmp_path, receiver, StopError("KeyError"))
    world.start()
    world.run()
    world.assert_pauses(1, 2, 4)

    (tmp_path / "to_db.py").write_text("def store(messages): pass\n")
    world.error = None
    world.edit(receiver)
    world.run()
    assert (len(world.requests), world.problem()) == (5, "")


def test_edit_of_the_receiver_repeats_an_unconfirmed_message_once(tmp_path) -> None:
    world = FailingWorld(tmp_path, PERSON, LATE)
    world.start()
    world.assert_pauses(BATCH_DELAY_S, 1)
    world.edit(PERSON + "per_hour = 9\n")
    world.run()
    assert len(world.requests) == 3
    world.assert_pauses(600)
