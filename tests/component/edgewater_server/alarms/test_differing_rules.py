"""A further host whose settings differ from the first host's, judged by what machines, receivers and the lake get."""

import json
import uuid
from concurrent.futures import Future

import pyarrow as pa
import pytest

from edgewater.status.conditions import Condition
from edgewater.system.clock import ManualClock, read_utc
from edgewater_server.alarms.calls import queue
from edgewater_server.alarms.calls.attempt import CallResult
from edgewater_server.alarms.controls import tables
from edgewater_server.alarms.controls.transport import SendOutcome, SendResult
from edgewater_server.alarms.controls.views import list_controls
from edgewater_server.alarms.delivery.delivery_queue import NotificationSender
from edgewater_server.alarms.receivers.notification import SENT
from edgewater_server.alarms.receivers.payloads import build_payload
from edgewater_server.alarms.service import AlarmService
from edgewater_server.stack.hosts.project_follower import compute_project_digests
from edgewater_server.stack.settings_file import read_settings
from edgewater_server.stack.watched_files import Program
from edgewater_server.status.problem_list import ProblemList
from lake.commits import open_commits
from lake.devices.registry import update_registry
from lake.snapshots.progress import ProgressStore
from lake.tables.schema import READINGS
from stream_jobs.cluster.digests import describe_difference
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, HOST_NAME_FILE
from stream_jobs.cluster.lake_digests import DIGESTS_POSITION
from stream_jobs.cluster.rule_difference import RULES
from tests.support.cases import as_extended
from tests.support.fakes.ingest_status import build_ingest_status
from tests.support.fakes.probe_plant import START

SHARED = """
[to.log]
http = "http://127.0.0.1:9/"

[to.lamp]
mqtt = "lamp"
server = "mqtt://localhost"
text = "ON"
over = "OFF"

[to.valve]
call = "valve"
device = "main"
start = { open = false }
end = { open = true }

[[calls]]
function = "valve"
safe = true
"""
PUMP = '[controls.pump]\ndevice = "well"\nmqtt = "pump"\non = "ON"\noff = "OFF"\ndefault = "off"\nrepeat = "1h"\n'
FAN = PUMP.replace("pump", "fan")


def rule(name, *lines, to="log"):
    """Return a rule for the reading of the same name."""
    start = f'[[alarms]]\nname = "{name}"\ndevice = "tank"\nreading = "{name}"\nabove = 5\nto = "{to}"\n'
    return start + "".join(f"{line}\n" for line in lines)


def edited(text):
    return text.replace("above = 5", "above = 50")


LOW = rule("low", 'set = { pump = "on" }')
DRY = rule("dry", 'force = { pump = "off" }')
HOT = rule("hot")


class Cluster:
    """The hosts `first` and `b`, of which one runs the alarms. `take()` returns what has been sent."""

    def __init__(self, folder, lake, monkeypatch):
        self.folder = folder
        self.lake = lake
        self.clock = ManualClock(int(START.timestamp()) * 1_000_000)
        self.service = None
        self.is_network_down = False
        self.seen_s = {}
        self.problems = ProblemList()
        self._monkeypatch = monkeypatch
        self._sent = []
        self._seq = 0
        (folder / "first").mkdir()
        (folder / "b" / HOST_NAME_FILE).parent.mkdir(parents=True)
        (folder / "b" / HOST_NAME_FILE).write_text("b")
        monkeypatch.setattr(queue, "start_call_thread", self._call)
        monkeypatch.setattr(queue, "start_check_thread", lambda _directory, _check: None)

    def _deliver(self, receiver, messages):
        if self.is_network_down:
            raise ConnectionRefusedError
        for message in messages:
            event = f"{message.fields['alarm']} {message.fields['event']}"
            self._sent.append(f"lamp {build_payload(receiver, message).decode()}" if receiver.over else event)
            yield SENT

    def _call(self, _directory, _clock, attempt):
        if self.is_network_down:
            attempt.finish(CallResult("refused", "offline", is_temporary=True))
            return
        self._sent.append("valve opens" if json.loads(attempt.arguments)["open"] else "valve closes")
        attempt.finish(CallResult("done", ""))

    def start_send(self, control, device, value, deadline_s):
        self._sent.append(f"{control.mqtt} {value}")
        result = Future()
        result.set_result(SendResult(SendOutcome.DONE))
        return result

    def close(self):
        pass

    def take(self):
        sent, self._sent = self._sent, []
        return sorted(sent)

    def compute_digests(self, host):
        file = self.folder / host / "edgewater.toml"
        return compute_project_digests(file, {Program("settings", file): read_settings(file)})

    def save(self, host, settings, *, is_old_release=False):
        (self.folder / host / "edgewater.toml").write_text(settings + SHARED)
        if host == "first":
            digests = self.compute_digests(host)
            if is_old_release:
                del digests.parts[RULES]
            store = ProgressStore(self.lake.storage, self.lake.list_positions())
            self.lake.write({}, [store.update_state(DIGESTS_POSITION, 0, digests.encode())])

    def start(self, first, b):
        self.save("first", first)
        self.save("b", b)
        self.hand_to("first")

    def hand_to(self, host):
        if self.service is not None:
            self.service.close()
        self._monkeypatch.setenv(DIRECTORY_VARIABLE, str(self.folder / host))
        self.service = AlarmService(
            self.folder / host / "edgewater.toml",
            self.folder / host,
            self.lake,
            clock=self.clock,
            read_status=lambda _: (
                build_ingest_status(self.clock.time_us() / 1e6, self.seen_s) | {"problems": self.problems}
            ),
            sender=NotificationSender(self.clock, lambda attempt: attempt.run(self._deliver)),
            control_transport=self,
        )
        self.run(0, 11, 1)

    def run(self, *steps_s):
        for step_s in steps_s:
            self.clock.advance(step_s)
            self.service.run_once()

    def measure(self, **values):
        self._seq += 1
        self.clock.advance(1)
        now = read_utc(self.clock)
        self.seen_s["tank"] = now.timestamp()
        row = {"ts": now, "received_at": now, "device": "tank", "epoch": 1, "seq": self._seq}
        rows = [row | {"name": name, "value": value} for name, value in values.items()]
        self.lake.write({"readings": pa.Table.from_pylist(rows, READINGS)})
        self.run(0, 0)

    def ask(self, value):
        view, now = list_controls(self.lake.snapshot())[0], read_utc(self.clock)
        target = {"control": view.control, "device": view.device, "revision": view.revision}
        request = tables.ControlRequest(
            id=uuid.uuid4().hex, value=value, user="anna", shown_at=now, made_at=now, **target
        )
        self.lake.write({tables.CONTROL_REQUESTS: tables.build_request_rows([request])})
        self.run(0, 0)
        return tables.load_request(self.lake.snapshot(), request.id)

    def select(self, columns, table="edgewater_alarms ORDER BY alarm"):
        return [tuple(row.values()) for row in self.lake.snapshot().query(f"SELECT {columns} FROM {table}").dicts()]

    def list_warnings(self):
        notices = self.service.get_status_fields()["notices"]
        return [notice["text"] for notice in notices if notice["kind"] == "differing rules"]


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    with open_commits(str(tmp_path / "lake"), create=True) as lake:
        yield Cluster(tmp_path, lake, monkeypatch)


@pytest.mark.parametrize(
    "first", ["", edited(LOW), LOW.replace('name = "low"', 'name = "empty"')], ids=["removed", "edited", "renamed"]
)
def test_stale_rule_starts_nothing_and_the_others_still_fire(cluster, first):
    others = FAN + rule("warm", 'set = { fan = "on" }') + rule("leak", to="valve") + rule("smoke", to="lamp")
    cluster.start(PUMP + first + others, PUMP + LOW + others)
    cluster.hand_to("b")

    cluster.measure(low=9, warm=9, leak=9, smoke=9)
    assert cluster.take() == ["fan on", "lamp ON", "valve closes", "warm raised"]

    cluster.measure(low=9, warm=0, leak=0, smoke=0)
    assert cluster.take() == ["fan off", "lamp OFF", "valve opens", "warm ended"]
    assert sorted(cluster.select("rule")) == [("leak",), ("smoke",), ("warm",)]


def test_all_rules_apply_under_a_first_host_of_an_earlier_release(cluster):
    cluster.save("first", PUMP, is_old_release=True)
    cluster.save("b", PUMP + LOW)
    cluster.hand_to("b")
    cluster.measure(low=9)

    assert (cluster.take(), cluster.list_warnings()) == (["low raised", "pump on"], [])


@pytest.mark.parametrize("stale", [edited(HOT), *as_extended("")], ids=["edited", "added"])
@pytest.mark.parametrize("successor", ["first", "pull"])
def test_open_alarm_outlasts_the_stale_host_and_its_restart(cluster, stale, successor):
    hot = rule("hot", "ends_below = 2")
    cluster.start(hot + rule("other"), stale + rule("other"))
    cluster.measure(hot=9)
    before = cluster.select("alarm, state, since")
    cluster.take()

    # Only the value from before the handover shows that the alarm holds.
    for _ in range(2):
        cluster.hand_to("b")
        cluster.run(7200)
        cluster.measure(hot=3)
    cluster.measure(other=9)
    assert (cluster.take(), cluster.service.get_status_fields()["alarms_open"]) == (["other raised"], 2)

    if successor == "first":
        cluster.hand_to("first")
    else:
        cluster.save("b", hot + rule("other"))
    cluster.measure(hot=3)
    assert (cluster.take(), cluster.list_warnings()) == ([], [])
    assert cluster.select("alarm, state, since")[:1] == before

    cluster.measure(hot=0)
    assert cluster.take() == ["hot ended"]


def test_first_host_catches_up_on_the_values_that_the_stale_host_passed(cluster):
    registered = '[[alarms]]\nname = "wet"\nsite = "farm"\nreading = "wet"\nabove = 5\nto = "log"\n'
    update_registry(cluster.lake, {"tank": {"site": "farm"}}, read_utc(cluster.clock))
    cluster.start(HOT + registered + rule("brief") + rule("slow", 'for = "1m"'), "")
    cluster.measure(hot=9, wet=9)
    cluster.measure(slow=9)
    cluster.take()

    cluster.hand_to("b")
    cluster.measure(hot=0, wet=0, brief=9)
    ended_at = read_utc(cluster.clock)
    cluster.run(60)
    cluster.measure(brief=0, slow=9)
    cluster.run(7200)
    assert cluster.take() == []

    cluster.hand_to("first")
    assert cluster.take() == ["brief ended", "hot ended", "slow raised", "wet ended"]
    assert cluster.select("until, reason")[:2] == [(ended_at, None)] * 2


def test_two_rules_of_one_reading_each_get_their_alarms_once(cluster):
    very_hot = edited(HOT).replace('name = "hot"', 'name = "very hot"')
    cluster.start(HOT + very_hot, HOT)
    times = []
    for host, values in (("first", [60]), ("b", [9, 0, 60]), ("first", [9, 0])):
        cluster.hand_to(host)
        for value in values:
            cluster.measure(hot=value)
            times.append(read_utc(cluster.clock))

    assert cluster.select("rule, since, until", "edgewater_alarms ORDER BY ALL") == [
        ("hot", times[0], times[2]),
        ("hot", times[3], times[5]),
        ("very hot", times[0], times[1]),
        ("very hot", times[3], times[4]),
    ]
    assert cluster.take() == sorted(["hot raised", "hot ended", "very hot raised", "very hot ended"] * 2)


@pytest.mark.parametrize(
    "condition",
    [
        'silent = "1m"',
        "sql = \"SELECT device FROM readings WHERE name = 'hot'\"",
        *as_extended('silent = "1m"\nreading = "hot"', 'problems = true\nfor = "10s"'),
    ],
    ids=["silent", "sql", "silent reading", "problems"],
)
def test_alarms_of_the_other_kinds_continue_too(cluster, condition):
    cluster.start(f'[[alarms]]\nname = "watch"\nto = "log"\n{condition}\n', HOT)
    cluster.problems = ProblemList([Condition("worker", "the worker", "is stuck", "blocked")])
    cluster.measure(hot=0)
    cluster.run(*[30] * 6)
    assert cluster.take() == ["watch raised"]

    for host in ("b", "first"):
        cluster.hand_to(host)
        cluster.run(*[30] * 4)
    assert (cluster.take(), cluster.select("rule, state")) == ([], [("watch", "raised")])


def test_waiting_message_and_call_are_left_to_the_first_host(cluster):
    cluster.start(HOT + rule("leak", to="valve"), edited(HOT + rule("leak", to="valve")))
    cluster.is_network_down = True
    cluster.measure(hot=9, leak=9)

    cluster.is_network_down = False
    cluster.hand_to("b")
    assert cluster.take() == []

    cluster.hand_to("first")
    assert cluster.take() == ["hot raised", "valve closes"]


def test_alarm_that_is_left_alone_keeps_its_lamp_lit_and_its_valve_closed(cluster):
    agreeing = rule("smoke", to="lamp") + rule("leak", to="valve")
    cluster.start(agreeing + rule("gas", to="lamp") + rule("flood", to="valve"), agreeing)
    cluster.measure(smoke=9, leak=9, gas=9, flood=9)
    cluster.take()

    cluster.hand_to("b")
    cluster.measure(smoke=0, leak=0)
    assert cluster.take() == []

    cluster.hand_to("first")
    cluster.measure(gas=0, flood=0)
    assert cluster.take() == ["lamp OFF", "valve opens"]


def test_held_end_of_a_differing_rule_is_made_by_the_first_host(cluster):
    second = '[to.second]\ncall = "valve"\ndevice = "main"\nstart = { open = false }\nend = { open = true, n = 2 }\n'
    cluster.start(second + rule("leak", to="valve") + rule("flood", to="second"), rule("leak", to="valve"))
    cluster.measure(leak=9, flood=9)
    cluster.measure(flood=0)

    cluster.hand_to("b")
    cluster.measure(leak=0)
    cluster.hand_to("first")

    ends = cluster.select("rule, outcome", "edgewater_calls WHERE event = 'end' ORDER BY call")
    assert ends == [("flood", "done"), ("leak", "done")]


@pytest.mark.parametrize(
    ("old", "new", "names"),
    [
        ("open = false", "open = 0", 'the rule "leak"'),
        ('text = "ON"', 'text = "1"', 'the rule "smoke"'),
        ("Europe/Vienna", "Asia/Tokyo", 'the rule "door"'),
        ("127.0.0.1:9", "127.0.0.1:10", None),
    ],
    ids=["call", "lamp", "time zone", "address"],
)
def test_rule_differs_with_its_time_zone_and_its_acting_receivers(cluster, old, new, names):
    rules = rule("leak", to="valve") + rule("smoke", to="la*") + rule("door", 'hours = "08:00-17:00"') + HOT
    settings = '[project]\ntimezone = "Europe/Vienna"\n' + rules
    cluster.save("first", settings)
    (cluster.folder / "b/edgewater.toml").write_text((settings + SHARED).replace(old, new))

    difference = describe_difference("b", cluster.compute_digests("b"), cluster.compute_digests("first"))
    effect = f" (and then leaves alone {names})" if names else ""
    assert difference["effects"] == [f"runs the alarms only if no other host can{effect}"]


def test_every_set_lapses_if_the_host_lacks_a_rule_of_the_control(cluster):
    cluster.start(PUMP + LOW + DRY, PUMP + LOW)
    cluster.measure(low=9)
    assert cluster.take() == ["low raised", "pump on"]

    cluster.hand_to("b")
    assert cluster.take() == ["pump off"]
    assert "has other rules for it than the first host" in list_controls(cluster.lake.snapshot())[0].detail
    assert cluster.list_warnings() == [
        (
            'host b runs the alarms with other settings than the first host\'s, so it leaves alone the rule "dry", '
            'and lets no alarm set the control "pump"; pull the project on b'
        )
    ]

    assert [cluster.ask(value).verdict for value in ("on", "off", "auto")] == ["accepted"] * 3
    assert cluster.take() == ["pump off", "pump on"]

    cluster.save("b", PUMP + LOW + DRY)
    cluster.run(1, 1)
    assert cluster.take() == ["pump on"]


def test_set_lapses_if_only_the_order_of_the_rules_differs(cluster):
    full = rule("full", 'set = { pump = "off" }')
    cluster.start(PUMP + full + LOW, PUMP + LOW + full)
    cluster.hand_to("b")
    cluster.measure(low=9, full=9)

    assert cluster.take() == ["full raised", "low raised"]


def test_stale_host_does_not_renew_the_time_of_set_for(cluster):
    pump = PUMP + 'set_for = "2m"\n'
    cluster.start(pump + LOW, pump)
    cluster.measure(low=9)
    cluster.run(121, 1)
    cluster.take()

    for host in ("b", "first"):
        cluster.hand_to(host)
    assert set(cluster.take()) == {"pump off"}


def test_stored_force_stays_with_its_own_value_and_ends_without_a_pause(cluster):
    frost = rule("frost", 'force = { pump = "on" }')
    cluster.start(PUMP + frost + DRY + LOW, PUMP + frost + LOW)
    cluster.measure(frost=9, dry=9, low=9)
    cluster.take()

    cluster.hand_to("b")
    cluster.take()
    cluster.measure(frost=0, dry=0)
    assert cluster.take() == ["frost ended", "pump off"]
    assert cluster.select("source, rule", "edgewater_controls WHERE device = 'well'") == [("force", "dry")]
    assert cluster.ask("on").verdict == "refused"

    cluster.hand_to("first")
    assert cluster.take() == ["dry ended", "pump on"]


@pytest.mark.parametrize(
    "stale",
    [FAN, PUMP.replace('mqtt = "pump"', 'mqtt = "old"') + LOW, (PUMP + LOW).replace("pump", "old")],
    ids=["added", "edited", "renamed"],
)
def test_differing_control_keeps_its_record_and_gets_nothing(cluster, stale):
    cluster.start(PUMP + LOW, stale)
    cluster.measure(low=9)
    cluster.take()
    before = cluster.select("*", "edgewater_controls ORDER BY ALL")

    cluster.hand_to("b")
    cluster.run(3601)
    cluster.measure(low=9)
    request = cluster.ask("off")
    assert (request.verdict, "other settings for this control" in request.reason) == ("refused", True)
    assert (cluster.take(), cluster.select("*", "edgewater_controls ORDER BY ALL")) == ([], before)
    assert "sends nothing to the control" in cluster.list_warnings()[0]

    cluster.hand_to("first")
    cluster.measure(low=0)
    assert cluster.take() == ["low ended", "pump off", "pump on"]


def test_edit_on_the_first_host_counts_while_another_runs_the_alarms(cluster):
    cluster.start(PUMP + LOW, PUMP + LOW)
    cluster.hand_to("b")
    cluster.measure(low=9)
    assert cluster.take() == ["low raised", "pump on"]

    cluster.save("first", PUMP)
    cluster.run(1, 1)
    assert cluster.take() == ["pump off"]

    cluster.save("b", PUMP)
    cluster.run(1, 1)
    assert cluster.take() == ["low ended"]
