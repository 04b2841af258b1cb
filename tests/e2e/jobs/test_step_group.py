"""Test the Faust group in which engines divide a job's stateful steps, on the embedded log."""

import random
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from aiokafka.consumer.fetcher import Fetcher

from edgewater.protocol.topics import LOG_BATCHES
from lake.commits import open_commits
from lake.snapshots.progress import SLOTS
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, HOST_NAME_FILE
from stream_jobs.group_lake import GroupLake
from stream_jobs.hosting.step_group import StepGroup
from stream_jobs.kafka.client import LogClient
from stream_jobs.worker.settings import WorkerSettings
from tests.support.services.worker_chain import SESSION_TIMEOUT_S, Chain
from tests.support.wait import DEADLINE_S, until

ALL_SLOTS = frozenset(range(SLOTS))


@pytest.fixture
def chain(tmp_path: Path) -> Iterator[Chain]:
    chain = Chain(tmp_path)
    yield chain
    chain.producer.close()
    chain.log.stop()


def join(chain: Chain, lake: GroupLake | None = None) -> closing[StepGroup]:
    settings = WorkerSettings(
        bootstrap_servers=chain.log.bootstrap_servers, session_timeout_s=SESSION_TIMEOUT_S, log_timeout_s=1
    )
    return closing(StepGroup(settings, "job", lake=lake))


def test_members_divide_the_slots_without_fetching_or_committing(chain: Chain, monkeypatch: pytest.MonkeyPatch) -> None:
    fetches, fetch = [], Fetcher._proc_fetch_request
    monkeypatch.setattr(Fetcher, "_proc_fetch_request", lambda *arguments: fetches.append(1) or fetch(*arguments))
    chain.produce(random.Random(1), 20)
    with join(chain) as first:
        until(lambda: first.get_slots() == ALL_SLOTS, what="all slots for the only member")
        with join(chain) as second:
            until(
                lambda: len(first.get_slots()) == len(second.get_slots()) == SLOTS // 2, what="half of the slots each"
            )
            assert {*first.get_slots(), *second.get_slots()} == ALL_SLOTS
        until(lambda: first.get_slots() == ALL_SLOTS, what="the slots of the member that left")
    with closing(LogClient(chain.log.bootstrap_servers)) as client:
        assert client.committed_offsets(LOG_BATCHES) == {}
    assert not fetches


@pytest.mark.extended
def test_members_take_all_slots_without_a_log_and_divide_them_when_it_returns(chain: Chain) -> None:
    chain.log.stop()
    with join(chain) as first, join(chain) as second:
        until(lambda: first.get_slots() == second.get_slots() == ALL_SLOTS, what="all slots for both")
        chain.log.start()
        until(lambda: len(first.get_slots()) == len(second.get_slots()) == SLOTS // 2, what="half of the slots each")


def test_further_host_takes_no_slots_without_a_log(chain: Chain, tmp_path: Path, monkeypatch, caplog) -> None:
    (tmp_path / HOST_NAME_FILE).parent.mkdir()
    (tmp_path / HOST_NAME_FILE).write_text("b")
    monkeypatch.setenv(DIRECTORY_VARIABLE, str(tmp_path))
    chain.log.stop()
    with join(chain) as member:
        until(lambda: "until it can join its group" in caplog.text, what="the failure to join")
        assert not member.get_slots()
        chain.log.start()
        until(lambda: member.get_slots() == ALL_SLOTS, what="the slots from the group")


@pytest.mark.extended
def test_member_is_stalled_until_its_first_assignment(chain: Chain, monkeypatch: pytest.MonkeyPatch) -> None:
    released = threading.Event()
    monkeypatch.setattr("stream_jobs.hosting.step_group.check_topics", lambda _: released.wait(DEADLINE_S))
    monkeypatch.setattr("stream_jobs.worker.consuming.assignment_wait.REPORTED_AFTER_S", 0.0)
    with join(chain) as member:
        assert "for its share of the partitions" in member.describe_stall()
        released.set()
        until(member.get_slots, what="the assignment")
        assert member.describe_stall() == ""


def test_member_with_another_lake_gets_no_slots_until_the_others_have_left(chain: Chain, tmp_path: Path) -> None:
    with open_commits(tmp_path / "site", create=True) as site, open_commits(tmp_path / "stray", create=True) as stray:
        # The stray member is the older one, so the group has to go by who has worked already.
        stray_lake, site_lake = GroupLake(stray), GroupLake(site)

    with join(chain, site_lake) as first:
        until(lambda: first.get_slots() == ALL_SLOTS, what="all slots for the only member")
        with join(chain, stray_lake) as second:
            until(lambda: f"another lake, {tmp_path / 'site'}" in second.describe_stall(), what="the refusal")
            assert (first.get_slots(), second.get_slots()) == (ALL_SLOTS, frozenset())
            assert not stray_lake.is_admitted

            first.close()
            until(lambda: second.get_slots() == ALL_SLOTS and not second.describe_stall(), what="the takeover")
