"""Rules with `problems = true`, from the services' statuses to a receiver."""

import errno
from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater.errors import RetryError, SettingsError
from edgewater.protocol.health_reports import join_problems
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.delivery.delivery_queue import DeliveryAttempt
from edgewater_server.alarms.self_monitoring.lake_outage import STANDBY_RECOVERY_S, LakeOutageNotifier
from edgewater_server.alarms.silence import ingest_status
from lake.commits import open_commits
from lake.stores.storage import to_retry_error
from tests.support.fakes.problem_stack import RULE, ProblemStack

SILENT_RULE = '[[alarms]]\nname = "silent"\nsilent = "1h"\nto = "{}"\n'
STEP = {"step": "ratio", "batches": 4, "last_error": "ZeroDivisionError"}
METERS = [f"gw~meter-{number:02}" for number in range(30)]


@pytest.fixture
def stack(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ProblemStack]:
    with open_commits(tmp_path / "lake", create=True) as lake:
        stack = ProblemStack(tmp_path, lake)
        monkeypatch.setattr(ingest_status, "observe_stack", stack.observe)
        yield stack


def test_problem_is_sent_after_five_minutes_and_ends_when_it_has_cleared(stack: ProblemStack) -> None:
    stack.statuses["worker"]["failing"] = [STEP]
    assert stack.run(299) == []
    assert stack.run() == ["raised: step ratio of job flow fails: ZeroDivisionError (4 dead letters)"]
    assert stack.read_messages()[0]["reading"] == "worker:step:ratio:dead-letters"

    stack.dead.add("worker")
    stack.statuses["worker"]["failing"] = []
    assert stack.run(100) == [], "a service that is down cannot say that its problem has cleared"

    stack.dead.clear()
    assert stack.run(29) == []
    assert [text[:24] for text in stack.run()] == ["ended: Over: step ratio "]


def test_second_function_of_a_device_gets_its_own_alarm(stack: ProblemStack) -> None:
    outdoor, freezer = "function outdoor: OSError: no probe", "function freezer: OSError: a | b"
    stack.devices["pi"] = {"problem": outdoor}
    assert stack.run(300) == [f"raised: device pi has a problem: {outdoor}"]

    stack.devices["pi"] = {"problem": join_problems([outdoor, freezer])}
    assert stack.run(300) == [f"raised: device pi has a problem: {freezer}"]

    stack.devices["pi"] = {"problem": freezer}
    (end,) = stack.run(30)
    assert end.startswith(f"ended: Over: device pi has a problem: {outdoor},")


@pytest.mark.parametrize("duration", ["5m", "5s"])
def test_dead_bus_with_thirty_meters_is_one_message(stack: ProblemStack, duration: str) -> None:
    stack.configure(f'{RULE}for = "{duration}"\n')
    stack.devices = {name: {} for name in METERS} | {"gw": {"problem": "function bus: TimeoutError"}}
    messages = stack.run(40)
    stack.silence(*METERS[:20])
    messages += stack.run(10)
    stack.silence(*METERS[20:])
    messages += stack.run(300, 300)

    silent = "30 devices are silent (gw~meter-00, gw~meter-01, gw~meter-02, ...); " if duration == "5m" else ""
    assert messages == [f"raised: {silent}device gw has a problem: function bus: TimeoutError"]

    stack.devices |= {name: {} for name in ("gw", *METERS[1:])}
    assert stack.run(60) == []
    stack.devices[METERS[0]] = {}
    assert [text[:5] for text in stack.run(60)] == ["ended"]


def test_selector_narrows_only_the_problems_of_devices_and_all_devices_are_named(stack: ProblemStack) -> None:
    stack.configure(RULE + 'device = "pump-*"\n')
    pumps = [f"pump-{number}" for number in range(8)]
    stack.devices = {name: {"problem": "the spool is full"} for name in ("fan", *pumps)}
    stack.free_bytes = 10
    stack.run(300)
    assert sorted(message["device"] for message in stack.read_messages()) == ["", *pumps]
    assert any("is full (10 bytes free)" in message["text"] for message in stack.read_messages())


def test_silence_outlasts_a_restart_of_the_bridge_and_is_left_to_a_silent_rule(stack: ProblemStack) -> None:
    stack.silence("pi")
    assert [text[:27] for text in stack.run(300)] == ["raised: device pi is silent"]

    stack.devices["pi"]["silent"] = False
    assert stack.run(60) == []

    stack.devices["pi"]["silent"] = True
    stack.configure(RULE + SILENT_RULE.format("shift"))
    (end,) = stack.run(1, 600)
    assert end.endswith("(it is not watched any more)")


@pytest.mark.parametrize(
    ("receiver", "expected"), [("admin", "No data arrives through bridge"), ("shift", "bridge is down")]
)
def test_dead_bridge_is_one_message_for_each_receiver(stack: ProblemStack, receiver: str, expected: str) -> None:
    stack.configure(RULE + SILENT_RULE.format(receiver) + 'device = "other"\n')
    stack.silence("pi")
    stack.dead.add("bridge")
    (message,) = stack.run(300, 300)
    assert message.startswith(f"raised: {expected}")


def test_paused_rollout_is_left_to_the_built_in_alarm(stack: ProblemStack) -> None:
    paused = {"deployment": "boiler", "kind": "paused", "text": "is paused"}
    stack.statuses["controller"] = {"ready": True, "deployment_problems": [paused, paused]}
    assert stack.run(300, 300) == ["raised: Deployment boiler is paused"]


def test_failing_receiver_does_not_feed_itself_and_is_told_to_the_rule_once(stack: ProblemStack) -> None:
    (stack.folder / "folder").mkdir()
    stack.configure(RULE + RULE.replace('"problems"', '"second"').replace("admin", "shift"), admin="folder")
    stack.statuses["worker"]["failing"] = [STEP]
    stack.run(300)
    stack.statuses["alarms"] = stack.service.get_status_fields()
    assert stack.statuses["alarms"]["failing_receivers"]

    (message,) = stack.run(300, 300, receiver="shift")
    assert message.startswith("raised: Alarms do not reach admin")
    assert stack.service.get_status_fields()["messages_waiting"] == 1


def test_problem_of_the_alarm_service_keeps_its_alarm_after_a_takeover(stack: ProblemStack) -> None:
    stack.statuses["alarms"] = {"waiting_for": "rule hot: no such column"}
    assert len(stack.run(300)) == 1

    stack.statuses["alarms-2"] = stack.statuses.pop("alarms") | {"kind": "alarms"}
    stack.restart()
    assert stack.run(300, 300) == []


def test_no_pass_succeeds_on_a_full_disk_until_one_can_commit(
    stack: ProblemStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_arguments: object, **_keywords: object) -> None:
        raise to_retry_error(OSError(errno.ENOSPC, "No space left on device"), "write")

    stack.free_bytes = 0
    stack.run()
    with monkeypatch.context() as patches:
        patches.setattr(stack.lake, "commit", fail)
        for _ in range(3):
            stack.clock.advance(10)
            with pytest.raises(RetryError, match="no space left"):
                stack.service.run_once()

    stack.free_bytes = 10**10
    assert stack.run(300) == []


@pytest.mark.parametrize("is_standby", [False, True])
def test_outage_of_the_lake_is_sent_without_being_stored_and_is_retried(stack: ProblemStack, is_standby: bool) -> None:
    rules = AlarmConfig(stack.folder / "edgewater.toml")
    notifier = LakeOutageNotifier(stack.folder, stack.clock, DeliveryAttempt.run)
    obstacle = stack.folder / "admin.jsonl"

    def fail(*pauses_s: float) -> None:
        for pause_s in pauses_s:
            stack.clock.advance(pause_s)
            notifier.note_failure("no space left", rules)

    fail(0, 299)
    assert stack.read_messages() == []
    obstacle.mkdir()
    fail(1, 1)
    obstacle.rmdir()
    fail(10, 10, 600)
    notifier.note_standby(rules)
    (start,) = stack.read_messages()
    assert start["text"] == "Edgewater cannot use its lake, and sends no other alarms until it can: no space left"

    for _ in range(3):
        stack.clock.advance(STANDBY_RECOVERY_S)
        (notifier.note_standby if is_standby else notifier.note_success)(rules)
    assert [message["event"] for message in stack.read_messages()] == ["raised", "ended"]


@pytest.mark.parametrize(
    ("rule", "error"),
    [(RULE.replace("true", "false"), "watches nothing"), (RULE + 'reading = "t"\n', "cannot be used with problems")],
)
def test_invalid_rule_is_refused(tmp_path: Path, rule: str, error: str) -> None:
    (tmp_path / "edgewater.toml").write_text(rule + '[to.admin]\nfile = "a"\n')
    with pytest.raises(SettingsError, match=error):
        AlarmConfig(tmp_path / "edgewater.toml")


def test_silence_of_a_forgotten_device_ends_with_a_reason(stack: ProblemStack) -> None:
    stack.silence("pump")
    assert len(stack.run(300, 20)) == 1

    del stack.devices["pump"]
    (end,) = stack.run(300, 20)
    assert end.endswith("(it is not expected any more)")
