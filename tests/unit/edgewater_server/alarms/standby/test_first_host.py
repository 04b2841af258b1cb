"""Who runs a cluster's alarms through restarts and failures, with a simulated group and simulated time."""

from itertools import groupby
from types import SimpleNamespace

import msgspec
import pytest

from edgewater_server.alarms.standby import group_ownership
from edgewater_server.alarms.standby.group_ownership import GroupOwnership
from edgewater_server.alarms.standby.ownership import Role
from edgewater_server.alarms.standby.preference import FirstHostPreference
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, HOST_NAME_FILE, HOSTS_FILE, Host
from stream_jobs.failover import LinkWatchdog, decode_report, select_able_members
from stream_jobs.kafka.client import GroupAssignment
from stream_jobs.kafka.connection import KafkaConnection

HOSTS = ("first", "b", "c")


def assign_as_release_0_8(members):
    able = select_able_members({name: decode_report(data) for name, data in members.items()})
    return dict.fromkeys(members, b"standby") | {min(able): b"owner" if len(members) > 1 else b"alone"}


class Member:
    def __init__(self, group, settings, assignor, **_):
        self.group = group
        self.name = settings.name
        self.assignor = assignor
        self.latest = self.failure = None

    def start(self):
        self.group.members.append(self)
        self.group.rebalance()

    def close(self):
        self.group.members.remove(self)
        self.group.rebalance()


class Group:
    """Services that follow the alarm process's loop. Each one that starts has a slower wall clock than the last."""

    def __init__(self, folder, monkeypatch):
        self.folder = folder
        self.monkeypatch = monkeypatch
        self.members = []
        self.services = {}
        self.failures = {}
        self.history = []
        self.displacements = []
        self.has_old_leader = False
        self.now_s = 0
        self.wall_ns = 2 * 10**18

        clock = SimpleNamespace(monotonic=lambda: self.now_s, time_ns=lambda: self.wall_ns)
        monkeypatch.setattr(group_ownership, "time", clock)
        monkeypatch.setattr(group_ownership, "LinkWatchdog", lambda measure: LinkWatchdog(measure, clock.monotonic))
        monkeypatch.setattr(group_ownership, "GroupMembership", lambda *given, **named: Member(self, *given, **named))
        for name in HOSTS:
            (folder / name / HOSTS_FILE).parent.mkdir(parents=True)
            (folder / name / HOSTS_FILE).write_bytes(msgspec.json.encode([Host(host, "") for host in HOSTS]))
            if name != "first":
                (folder / name / HOST_NAME_FILE).write_text(name)

    def rebalance(self):
        if self.members:
            assign = assign_as_release_0_8 if self.has_old_leader else self.members[0].assignor.assign
            roles = assign({member.name: member.assignor.get_user_data() for member in self.members})
            for member in self.members:
                member.latest = GroupAssignment(self.now_s, roles[member.name])

    def _enter(self, name):
        self.monkeypatch.setenv(DIRECTORY_VARIABLE, str(self.folder / name) if name in HOSTS else "")

    def start(self, *names, wall_step_s=-3600):
        for name in names:
            self._enter(name)
            self.wall_ns += wall_step_s * 10**9
            links = SimpleNamespace(measure_failures=lambda name=name, **_: self.failures.get(name, {}))
            preference = FirstHostPreference(self.folder / name, lambda: self.now_s)
            ownership = GroupOwnership(KafkaConnection(), links, preference=preference)
            self.services[name] = SimpleNamespace(ownership=ownership, preference=preference, is_owner=False)
            self.run(2)

    def stop(self, name):
        self.services[name].preference.note_orderly_stop()
        self.services.pop(name).ownership.release()
        self.run(2)

    def kill(self, name):
        self.services.pop(name).ownership._member.close()
        self.run(2)

    def run(self, seconds):
        for _ in range(seconds):
            self.now_s += 1
            self.rebalance()
            for name, service in self.services.items():
                self._enter(name)
                was_owner, service.is_owner = service.is_owner, service.ownership.claim() is Role.OWNER
                if service.is_owner and not was_owner and service.ownership.displaces_owner:
                    self.displacements.append(name)
                if service.is_owner:
                    self.history.append(name)
                elif was_owner:
                    service.ownership.release()

    def list_terms(self):
        return [name for name, _ in groupby(self.history)]

    def measure_wait_min(self):
        """Run until the first host has the alarms, and return the minutes that this took."""
        began_s = self.now_s
        while not self.services["first"].is_owner:
            assert self.now_s - began_s < 2 * 3600
            self.run(1)
        self.run(2)
        return round((self.now_s - began_s) / 60)

    def crash_first(self):
        self.kill("first")
        self.start("first")
        return self.measure_wait_min()


@pytest.fixture
def group(tmp_path, monkeypatch):
    return Group(tmp_path, monkeypatch)


@pytest.mark.parametrize("has_old_leader", [False, True])
def test_first_host_takes_the_alarms_back_at_once_after_each_orderly_restart(group, has_old_leader):
    group.has_old_leader = has_old_leader
    group.start("first", "b")
    for _ in range(3):
        group.stop("first")
        group.start("first")

    group.run(300)
    assert group.list_terms() == ["first", *["b", "first"] * 3]
    assert group.displacements == ["first"] * 3


@pytest.mark.parametrize("has_old_leader", [False, True])
def test_first_host_that_keeps_crashing_waits_twice_as_long_each_time_up_to_an_hour(group, has_old_leader):
    group.has_old_leader = has_old_leader
    group.start("first", "b")
    assert [group.crash_first() for _ in range(7)] == [1, 2, 4, 8, 16, 32, 60]
    assert group.list_terms() == ["first", *["b", "first"] * 7]


def test_first_host_that_has_yielded_waits_for_its_time_and_for_its_link(group):
    group.start("first", "b")
    group.failures["first"] = {"the lake": 20.0}
    group.run(2)
    group.failures.clear()
    assert group.measure_wait_min() == 1

    group.failures["first"] = {"the lake": 20.0}
    group.run(2)
    group.failures["first"] = {}
    group.run(60)
    group.failures["first"] = {"the lake": 6.0}  # That is only a doubt, for which an owner would not yield.
    group.run(600)
    assert group.list_terms() == ["first", "b", "first", "b"]

    group.failures.clear()
    assert group.measure_wait_min() == 0


def test_restart_during_the_wait_neither_ends_nor_doubles_it(group):
    group.start("first", "b")
    group.kill("first")
    group.start("first")
    group.stop("first")
    group.start("first")
    assert group.measure_wait_min() == 1


def test_hour_of_work_clears_the_earlier_failures(group):
    group.start("first", "b")
    assert [group.crash_first() for _ in range(3)] == [1, 2, 4]
    group.run(3600)
    assert group.crash_first() == 1


def test_first_host_does_not_wait_if_no_other_can_work_and_then_keeps_the_alarms(group):
    group.start("first", "b")
    group.stop("b")
    assert group.crash_first() == 0
    group.start("b")
    group.run(300)
    assert group.list_terms() == ["first"]


@pytest.mark.parametrize(("owner", "other"), [("b", "c"), ("c", "b")])
def test_further_host_that_restarts_takes_nothing_from_another(group, owner, other):
    group.start(owner, other)
    for _ in range(10):
        group.stop(other)
        group.start(other)
    assert group.list_terms() == [owner]


def test_host_that_was_alone_keeps_the_alarms_when_one_with_a_slow_clock_joins(group):
    hosts_file = group.folder / "first" / HOSTS_FILE
    hosts = hosts_file.read_bytes()
    hosts_file.unlink()
    group.start("first")
    assert group.crash_first() == 0

    hosts_file.write_bytes(hosts)
    group.start("b")
    group.run(300)
    assert group.list_terms() == ["first"]
    assert group.crash_first() == 1


def test_separate_services_keep_their_seniority(group):
    group.start("alarms-1", "alarms-2", wall_step_s=1)
    group.stop("alarms-1")
    group.start("alarms-1", wall_step_s=1)
    group.run(300)
    assert group.list_terms() == ["alarms-1", "alarms-2"]
