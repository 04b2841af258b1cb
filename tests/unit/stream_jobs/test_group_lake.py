"""Which members of a group are refused because of their lake."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from lake.commits import open_commits
from stream_jobs import group_lake
from stream_jobs.failover import LinkReport, decode_report
from stream_jobs.group_lake import GroupLake, OtherLakeError, check_group_lake, find_refusals
from stream_jobs.kafka.client.health import ConsumerGroupState, GroupMember
from stream_jobs.kafka.connection import KafkaConnection

BUCKET = "s3://plant/lake"


def join(lake_id: str, location: str, *, is_admitted: bool = False) -> bytes:
    lake = GroupLake(Mock(lake_id=lake_id, storage=Mock(location=lambda _: location)))
    lake.is_admitted = is_admitted
    return lake.add_to(LinkReport(broken=("the lake",)).encode())


@pytest.mark.parametrize(
    ("first", "second", "is_refused"),
    [
        (("a", BUCKET), ("a", BUCKET), False),
        (("a", "/data/lake"), ("a", "/mnt/shared"), False),
        (("a", "/data/lake"), ("b", "/data/lake"), True),
        (("a", BUCKET), ("b", BUCKET), True),
        (("a", BUCKET), ("a", "s3://plant/restored"), True),
        (("a", BUCKET), ("a", "/data/before-migration"), True),
    ],
)
def test_lakes_differ_by_their_id_or_their_place_in_a_bucket(
    first: tuple[str, str], second: tuple[str, str], *, is_refused: bool
) -> None:
    refusals = find_refusals({"first": join(*first), "second": join(*second)})

    assert list(refusals) == ["second"] * is_refused
    assert all(first[1] in text and second[1] in text for text in refusals.values())


def test_member_that_has_worked_stays_whatever_the_clocks_say() -> None:
    members = {"early": join("a", "/a"), "working": join("b", "/b", is_admitted=True)}
    assert list(find_refusals(members)) == ["early"]


def test_metadata_with_a_lake_still_has_the_links() -> None:
    assert decode_report(join("a", BUCKET)) == LinkReport(broken=("the lake",))


def check(lake: Path, monkeypatch: pytest.MonkeyPatch, *answers: tuple[str, bytes]) -> list[str]:
    """Check against a group whose one member has these states and metadata, and then leaves. Return the reports."""
    states = [[ConsumerGroupState("g", state, (GroupMember("m", "", (), b"", data),))] for state, data in answers]
    monkeypatch.setattr(group_lake, "_describe_occupied_groups", Mock(side_effect=[*states, []]))
    monkeypatch.setattr(group_lake, "_POLL_INTERVAL_S", 0)
    reports: list[str] = []
    check_group_lake(KafkaConnection(), ["g"], str(lake), 60, reports.append)
    return reports


def test_killed_member_with_the_former_lake_only_delays_the_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    open_commits(tmp_path, create=True).close()
    reports = check(tmp_path, monkeypatch, ("Stable", join("former", BUCKET)))
    assert [BUCKET in report for report in reports] == [True, False]


def test_service_without_a_lake_waits_for_the_end_of_a_rebalance(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reports = check(tmp_path / "new", monkeypatch, ("PreparingRebalance", b""), ("Stable", join("a", BUCKET)))
    assert "which does not exist" in reports[0]
    assert not (tmp_path / "new").exists()


def test_member_that_outlives_its_session_timeout_refuses(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    state = ConsumerGroupState("g", "Stable", (GroupMember("m", "", (), b"", join("a", BUCKET)),))
    monkeypatch.setattr(group_lake, "_describe_occupied_groups", lambda *_: [state])
    with pytest.raises(OtherLakeError, match=f"{tmp_path}.*another lake, {BUCKET}"):
        check_group_lake(KafkaConnection(), ["g"], str(tmp_path), 0)


def test_living_member_that_names_no_lake_is_too_old(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    state = ConsumerGroupState("g", "Stable", (GroupMember("m", "10.0.0.7", (), b"", LinkReport().encode()),))
    monkeypatch.setattr(group_lake, "_describe_occupied_groups", lambda *_: [state])
    with pytest.raises(OtherLakeError, match=r"on 10\.0\.0\.7 runs Edgewater 0\.7 or older.*stop every server process"):
        check_group_lake(KafkaConnection(), ["g"], str(tmp_path), 0)


def test_old_member_that_was_stopped_only_delays_the_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    reports = check(tmp_path, monkeypatch, ("Stable", LinkReport().encode()))
    assert ["0.7 or older" in report for report in reports] == [True, False]


def test_member_whose_metadata_is_hidden_is_not_taken_for_old(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert check(tmp_path, monkeypatch, ("Stable", b"")) == []
