"""Who learns of a control's problem, and when. The real service reads its own problems back, as from its status."""

import json

import pytest

from edgewater.status.conditions import Condition
from edgewater.status.services import AlarmsStatus, ControlProblem
from edgewater_server.alarms.controls.loop import ControlLoop
from edgewater_server.alarms.controls.transport import SendOutcome
from edgewater_server.alarms.definition.audiences import choose_for_control
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.control_warnings import check_controls
from edgewater_server.alarms.delivery.delivery_queue import DeliveryAttempt, NotificationSender
from edgewater_server.alarms.self_monitoring.lake_outage import LakeOutageNotifier
from edgewater_server.alarms.service import AlarmService
from edgewater_server.status.problem_list import ProblemList
from lake.commits import open_commits
from tests.component.edgewater_server.alarms.test_control_loop import LOW, PUMP, Site
from tests.support.fakes.ingest_status import build_ingest_status

PLUGS = '[controls.pump]\ndevice = "plug-*"\nmqtt = "cmnd/{device}"\non = "ON"\noff = "OFF"\nconfirm = "power"\n'
OTHER = '[[alarms]]\nname = "other"\nreading = "other"\nabove = 1\nto = "admin"\n'
PROBLEMS = '[[alarms]]\nname = "problems"\nproblems = true\nfor = "10s"\nto = {}\n'
RECEIVERS = {"admin": "", "farmer": "", "customer": 'device = "plug-1"\n'}


class NotifiedSite(Site):
    def __init__(self, folder, lake):
        super().__init__(folder, lake)
        self.status_problems = []
        self.other_problems = []
        self.mappings = {}

    def write(self, settings):
        for name, keys in RECEIVERS.items():
            settings += f'[to.{name}]\nfile = "{self.folder}/{name}.jsonl"\n{keys}'
        (self.folder / "edgewater.toml").write_text(settings)
        return AlarmConfig(self.folder / "edgewater.toml")

    def start(self, settings=None):
        if settings is not None:
            self.write(settings)
        self.service = AlarmService(
            self.folder / "edgewater.toml",
            self.folder,
            self.lake,
            clock=self.clock,
            read_status=self._read_status,
            sender=NotificationSender(self.clock, DeliveryAttempt.run),
            control_transport=self,
        )
        self.run(0)

    def restart(self, settings=None):
        self.service.close()
        self.start(settings)

    def _read_status(self, _needs_devices):
        problems = ProblemList([*self.status_problems, *self.other_problems])
        return build_ingest_status(self.clock.time_us() / 1e6, {}) | {"problems": problems, "mappings": self.mappings}

    def advance_clock(self, seconds, step_s=10):
        for _ in range(seconds // step_s):
            self.run(step_s, 0)
            self.status_problems = [*AlarmsStatus(**self.service.get_status_fields()).find_problems("alarms")]

    def read(self, receiver):
        file = self.folder / f"{receiver}.jsonl"
        messages = map(json.loads, file.read_text().splitlines()) if file.exists() else ()
        return [message["text"] for message in messages if message["alarm"] != "low"]


@pytest.fixture
def site(tmp_path):
    with open_commits(str(tmp_path / "lake"), create=True) as lake:
        yield NotifiedSite(tmp_path, lake)


@pytest.fixture
def problems(monkeypatch):
    """The problems that the controls report."""
    listed = []
    monkeypatch.setattr(ControlLoop, "list_problems", lambda _: listed)
    return listed


def make_problem(device, cause="unconfirmed"):
    return ControlProblem(control="pump", device=device, cause=cause, text=f"is {cause}")


def test_failing_pump_is_told_once_across_a_restart_and_ends_after_ten_calm_minutes(site):
    site.outcome = SendOutcome.REFUSED
    site.start(PUMP + LOW.replace("below", "holds = true\nbelow").replace("set", "force") + 'to = "farmer"\n' + OTHER)
    site.measure("tank", "level", 1)
    site.advance_clock(170)
    assert site.read("farmer") == []
    site.advance_clock(40)
    (text,) = site.read("farmer")
    assert text.startswith("Control pump of well has a problem: the value was not confirmed")

    site.restart()
    site.advance_clock(120, 30)
    site.outcome = SendOutcome.DONE
    site.advance_clock(600, 30)
    assert site.read("farmer") == [text]
    site.advance_clock(180, 30)
    assert [message.split(", ")[0] for message in site.read("farmer")[1:]] == [f"Over: {text}".split(", ")[0]]
    assert site.read("admin") == []


def test_problem_that_comes_and_goes_on_many_devices_is_one_alarm(site, problems):
    site.start(PLUGS + OTHER)
    problems[:] = [make_problem("plug-1")]
    site.advance_clock(50)
    problems.clear()
    site.advance_clock(20)
    assert site.read("admin") == []

    for _ in range(3):
        problems[:] = [make_problem(f"plug-{number}") for number in range(1, 7)]
        site.advance_clock(90, 30)
        problems.clear()
        site.advance_clock(540, 60)
    assert site.read("admin") == [
        "Control pump of plug-1 is unconfirmed. It also has a problem on plug-2, plug-3, plug-4 and 2 more"
    ]


def test_rule_for_problems_tells_nobody_twice_and_a_customer_only_of_their_device(site, problems):
    site.start(PLUGS + PROBLEMS.format('["admin", "customer"]'))
    problems[:] = [make_problem("plug-1"), make_problem("plug-2")]
    site.other_problems = [Condition("bridge", "plug-1", "fails", "fails", "device", "plug-1", device="plug-1")]
    site.advance_clock(90)
    site.restart()
    site.advance_clock(90)
    told = ["plug-1 fails", "Control pump of plug-1 is unconfirmed. It also has a problem on plug-2"]
    assert site.read("admin") == told
    assert site.read("customer") == ["plug-1: problems"] * 2

    problems.append(make_problem("plug-3"))
    site.advance_clock(90)
    assert site.read("admin") == [*told, "control pump of plug-3 is unconfirmed"]


def test_outage_of_the_mapping_neither_raises_nor_ends_an_alarm_about_an_offline_device(site, problems, monkeypatch):
    unheard = {"plug-1"}
    monkeypatch.setattr(ControlLoop, "has_outage", lambda _, device: device in unheard)
    site.start(PLUGS + PROBLEMS.format('["admin", "customer"]'))
    problems[:] = [make_problem("plug-1", "offline")]
    site.advance_clock(300, 30)
    unheard.clear()
    site.advance_clock(50)
    assert site.read("admin") == site.read("customer") == []

    site.advance_clock(30)
    unheard.add("plug-1")
    site.advance_clock(900, 60)
    assert site.read("admin") == ["Control pump of plug-1 is offline"]


def test_outage_that_hides_an_offline_device_is_told_once_without_a_silent_rule(site, problems, monkeypatch):
    monkeypatch.setattr(ControlLoop, "has_outage", lambda *_: True)
    site.mappings["mappings", "plugs"] = {"mapping": "plugs", "outage": "its broker is down"}
    site.start(PLUGS + OTHER)
    site.advance_clock(120, 30)
    assert site.read("admin") == []

    problems[:] = [make_problem("plug-1", "offline")]
    site.advance_clock(120, 30)
    problems.clear()  # A service that has just started knows of none.
    site.restart()
    site.advance_clock(120, 30)
    (text,) = site.read("admin")
    assert text.startswith("No data arrives through mapping plugs, because its broker is down")


@pytest.mark.parametrize("edited", ["", PLUGS.replace("pump", "fan")], ids=["removed", "renamed"])
def test_alarm_ends_at_once_when_its_control_is_gone_and_claims_no_recovery(site, problems, edited):
    site.start(PLUGS + OTHER)
    problems[:] = [make_problem("plug-1")]
    site.advance_clock(80)
    problems.clear()
    site.restart(edited + OTHER)
    site.advance_clock(10)
    _, end = site.read("admin")
    assert end.endswith("(it is not watched any more)")


def test_receivers_of_a_control_learn_once_that_the_lake_cannot_be_used(site):
    rules = site.write(PUMP + LOW + 'to = ["farmer", "customer"]\n' + PROBLEMS.format('"admin"'))
    notifier = LakeOutageNotifier(site.folder, site.clock, DeliveryAttempt.run)
    for elapsed_s in range(0, 120, 10):
        notifier.note_failure("no space left", rules)
        assert len(site.read("farmer")) == (elapsed_s >= 60)
        site.clock.advance(10)
    notifier.note_success(rules)
    notifier.close()

    start, end = site.read("farmer")
    assert start.endswith("changes no control until it can: no space left")
    assert end.startswith("Over: ")
    assert (len(site.read("admin")), site.read("customer")) == (2, [])


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ("", set()),
        (LOW, set()),
        (LOW + 'to = "customer"\n', set()),
        (LOW + OTHER, {"admin"}),
        (LOW + 'to = "farmer"\n' + OTHER, {"farmer"}),
        (LOW + 'to = "farmer"\n' + PROBLEMS.format('"admin"'), {"admin", "farmer"}),
        (OTHER + PROBLEMS.format('"farmer"'), {"farmer"}),
    ],
)
def test_check_warns_exactly_if_nobody_gets_the_alarm_of_a_control(site, rules, expected):
    config = site.write(PUMP + rules)
    assert choose_for_control(config, "pump") == expected
    warnings = "\n".join(check_controls(config, site.folder / "edgewater.toml"))
    assert ("nobody is notified if control pump has a problem" in warnings) == (not expected)
