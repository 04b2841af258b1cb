"""Test replays of files with many devices, many unreadable rows, or a last line that grows."""

from datetime import UTC, datetime
from pathlib import Path

import pytest

from edge_agent.file_import import dispatcher
from edge_agent.file_import.device_senders import DeviceSender
from edge_agent.file_import.replay import replay_backlog, replay_run
from edge_agent.spool_file import FILE_NAME
from edgewater import limits
from edgewater.errors import StopError
from edgewater.file_formats import FileOptions
from edgewater.file_formats.planning import planner
from edgewater.protocol import wire
from tests.support.fakes.replay_harness import DirectSenderPool, SimulatedKill, Site


@pytest.fixture
def two_senders(monkeypatch: pytest.MonkeyPatch) -> None:
    """Allow two open senders, and submit each row at once."""
    for module in (dispatcher, replay_run):
        monkeypatch.setattr(module, "OPEN_SENDERS_MAX", 2)
    for module in (replay_backlog, replay_run):
        monkeypatch.setattr(module, "READINGS_FULL", 1)


def site_with_devices(folder: Path, devices: str) -> Site:
    """Return a site whose file has one row for each letter of `devices`."""
    site = Site(folder, device_column="d", columns=("a",))
    site.file.write_text("t,d,a\n" + "".join(f"{row},{device},{row}\n" for row, device in enumerate(devices)))
    return site


@pytest.mark.usefixtures("two_senders")
def test_devices_take_turns_with_the_senders_up_to_the_device_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replay_run, "DEVICES_MAX", 3)
    site = site_with_devices(tmp_path, "pqrspqrs")
    assert site.run().devices == 4
    assert [(device, value) for device, _, _, value in site.readings()] == sorted(
        zip("pqrspqrs", range(8), strict=True)
    )
    with pytest.raises(StopError, match="more than 3 devices"):
        site_with_devices(tmp_path, "pqrsu").run()


@pytest.mark.usefixtures("two_senders")
def test_replay_stops_if_another_one_used_a_spool_that_it_had_closed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = site_with_devices(tmp_path, "pqrp")
    close = DirectSenderPool.close

    def close_and_let_another_replay_run(pool: DirectSenderPool, sender: DeviceSender) -> None:
        close(pool, sender)
        if sender.device == "p":
            monkeypatch.setattr(DirectSenderPool, "close", close)
            other = Site(tmp_path, "other.csv", device="p", columns=("a",))
            other.clock = site.clock
            other.file.write_text("t,a\n9,9\n")
            other.run()

    monkeypatch.setattr(DirectSenderPool, "close", close_and_let_another_replay_run)
    with pytest.raises(StopError, match="another replay has just used device p"):
        site.run()
    assert site.run().rows == 1


def test_replay_uses_a_spool_that_a_killed_run_had_only_begun_to_create(tmp_path: Path) -> None:
    site = site_with_devices(tmp_path, "pqp")
    (site.state / "q").mkdir(parents=True)
    (site.state / "q" / FILE_NAME).touch()
    assert site.run().rows == 3
    assert [(device, value) for device, _, _, value in site.readings()] == [("p", 0), ("p", 2), ("q", 1)]


def test_unreadable_rows_of_a_file_with_a_long_name_fit_into_batches(tmp_path: Path) -> None:
    site = Site(tmp_path, "\u6e29" * 80 + ".csv")
    site.file.write_text("t,a\n" + "1,1\n" * 4000 + "1,x\n" * 3000)
    assert site.run().dead_letters == len(site.letters()) == 3000
    assert max(len(wire.batch_body(*wire.decode_header(message))) for message in site.ledger()) < limits.BATCH_BYTES_MAX


def test_extended_last_line_becomes_one_dead_letter_and_no_row_is_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replay_backlog, "DEAD_LETTERS_FULL", 1)
    monkeypatch.setattr(replay_run, "READINGS_FULL", 1)
    site = Site(tmp_path)
    site.file.write_text("t,a\n1,1\n2,2\n3,3")
    site.run()
    site.file.write_text("t,a\n1,1\n2,2\n3,35\n4,4\n")
    with pytest.raises(SimulatedKill):
        site.run(die_at=1, die_after=True)
    site.run()
    assert [value for *_, value in site.readings()] == [1, 2, 3, 4]
    assert [place for *_, place in site.letters()] == ["data.csv:4"]


def replay_and_append(folder: Path, first: str, appended: str, **options: object) -> Site:
    site = Site(folder, **options)
    site.file.write_text(first)
    site.run()
    site.file.write_text(first + appended)
    return site


def test_column_that_was_empty_is_sent_once_it_has_numbers(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    site = replay_and_append(tmp_path, "t;a;b;c\n1;0;;x\n", "2;12,75;3;4\n")
    site.run()
    assert site.run().rows == 0
    assert [reading[2:] for reading in site.readings()] == [("a", 0), ("a", 12.75), ("b", 3)]
    assert "numeric now, but left out as before: c" in capsys.readouterr().err
    site.run(again=True)
    assert site.readings()[-1][2:] == ("c", 4)


def test_replay_stops_if_appended_rows_change_the_meaning_of_sent_ones(tmp_path: Path) -> None:
    site = replay_and_append(tmp_path, "t;a\n1;2 kW\n", "2;500 W\n")
    with pytest.raises(StopError, match="the unit of a was 'kW' and is now 'W'"):
        site.run()
    site.run(again=True)
    assert site.run().rows == 0
    assert [value for *_, value in site.readings()] == [2, 2000, 500]


def test_answer_about_appended_rows_does_not_send_the_earlier_ones_again(tmp_path: Path) -> None:
    site = replay_and_append(tmp_path, "t;a\n1;0\n", "2;1,251\n")
    with pytest.raises(StopError, match="--decimal"):
        site.run()
    assert [site.run(others=FileOptions(decimal=mark)).rows for mark in ",,."] == [1, 0, 2]
    assert [value for *_, value in site.readings()] == [0, 1.251, 0, 1251]


AUTUMN_ROWS = "t,a\n2025-10-26 02:30,1\n2025-10-26 03:30,2\n"


def list_utc_times(site: Site) -> list[str]:
    return [f"{datetime.fromtimestamp(ts_us / 1e6, UTC):%H:%M}" for _, ts_us, _, _ in site.readings()]


@pytest.mark.parametrize(("answer", "start"), [("first", "00:30"), ("second", "01:30")])
def test_replay_asks_about_a_file_that_begins_in_the_repeated_hour(tmp_path: Path, answer: str, start: str) -> None:
    site = Site(tmp_path, timezone="Europe/Berlin")
    site.file.write_text(AUTUMN_ROWS)
    with pytest.raises(StopError, match=f"--repeated-hour {answer}"):
        site.run()

    site.run(others=FileOptions(repeated_hour=answer))

    assert list_utc_times(site) == [start, "02:30"]


def test_replay_that_took_the_first_hour_without_asking_goes_on_with_that_answer(tmp_path: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(planner, "choose_first_hour", lambda plan, *_: plan.time)
        site = replay_and_append(tmp_path, AUTUMN_ROWS, "2025-10-26 04:30,3\n", timezone="Europe/Berlin")

    assert site.run(others=FileOptions(repeated_hour="first")).rows == 1
    assert list_utc_times(site) == ["00:30", "02:30", "03:30"]


def test_appended_number_that_contradicts_the_given_decimal_separator_is_a_dead_letter(tmp_path: Path) -> None:
    site = replay_and_append(tmp_path, "t;a\n1;1,500\n", "2;12,75\n3;1,250\n", others=FileOptions(decimal="."))
    assert site.run().dead_letters == 1
    assert [value for *_, value in site.readings()] == [1500, 1250]
