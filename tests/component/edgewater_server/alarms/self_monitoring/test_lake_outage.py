"""The alarm about the lake ends where it was told, although the lake can store nothing about it."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater.system.clock import ManualClock
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.delivery.delivery_queue import DeliveryAttempt
from edgewater_server.alarms.self_monitoring.lake_outage import STANDBY_RECOVERY_S, LakeOutageNotifier
from lake.commits import open_commits
from tests.support.faults.chaos_disk import full_disk, small_disk
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.receivers import web_server
from tests.support.wait import until

RULE = '[[alarms]]\nname = "problems"\nproblems = true\nfor = "10s"\nto = "admin"\n'


class Site:
    """A data folder, its settings, and the notifiers of the alarm services that have been started in it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.data = folder / "data"
        self.clock = ManualClock(1_700_000_000_000_000)
        self.notifiers: list[LakeOutageNotifier] = []
        self.set_receiver(f'file = "{folder}/admin.jsonl"')

    def set_receiver(self, keys: str) -> None:
        (self.folder / "edgewater.toml").write_text(f"{RULE}[to.admin]\n{keys}\n")
        self.rules = AlarmConfig(self.folder / "edgewater.toml")

    def start(self) -> LakeOutageNotifier:
        notifier = LakeOutageNotifier(self.data, self.clock, DeliveryAttempt.run)
        notifier.resume()
        self.notifiers.append(notifier)
        return notifier

    def kill(self, notifier: LakeOutageNotifier) -> None:
        notifier._file.release()

    def fail(self, notifier: LakeOutageNotifier) -> None:
        for _ in range(4):
            notifier.note_failure("no space left", self.rules)
            self.clock.advance(10)

    def succeed(self, notifier: LakeOutageNotifier) -> None:
        for _ in range(4):
            notifier.note_success(self.rules)
            self.clock.advance(10)

    def read_messages(self, name: str = "admin") -> list[dict[str, str]]:
        file = self.folder / f"{name}.jsonl"
        return [json.loads(line) for line in file.read_text().splitlines()] if file.exists() else []

    def list_events(self, name: str = "admin") -> list[str]:
        return [message["event"] for message in self.read_messages(name)]


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    site = Site(tmp_path)
    yield site
    for notifier in site.notifiers:
        site.kill(notifier)


@pytest.mark.parametrize("restarts_during_outage", [0, 2])
def test_outage_is_announced_once_and_ends_once_across_restarts(site: Site, restarts_during_outage: int) -> None:
    for _ in range(1 + restarts_during_outage):
        notifier = site.start()
        site.fail(notifier)
        site.kill(notifier)

    for _ in range(2):
        notifier = site.start()
        site.succeed(notifier)
        site.kill(notifier)

    start, end = site.read_messages()
    assert (start["event"], end["event"]) == ("raised", "ended")
    assert end["since"] == start["since"]


def test_alarm_service_sends_the_end_that_a_killed_one_has_left(site: Site) -> None:
    open_commits(site.data / "lake", create=True).close()
    notifier = site.start()
    site.fail(notifier)
    site.kill(notifier)

    command = edgewater("alarms", "run", "--config", site.folder / "edgewater.toml", "--dir", site.data)
    service = Product(site.folder, "alarms", command).start()
    try:
        until(lambda: "ended" in site.list_events(), what="the end")
    finally:
        service.kill()
    assert site.read_messages()[1]["text"].startswith("Over: Edgewater cannot use its lake")


def test_outage_on_a_full_disk_ends_after_a_restart(site: Site) -> None:
    requires("small-disk")
    with small_disk(site.data, "2m"):
        notifier = site.start()
        site.succeed(notifier)
        with full_disk(site.data):
            site.fail(notifier)
            site.kill(notifier)
        site.succeed(site.start())

    assert site.list_events() == ["raised", "ended"]


def test_end_goes_to_an_address_that_was_removed_before_the_restart(site: Site) -> None:
    notifier = site.start()
    site.fail(notifier)
    site.kill(notifier)

    site.set_receiver(f'file = "{site.folder}/other.jsonl"')
    site.succeed(site.start())

    assert (site.list_events(), site.list_events("other")) == (["raised", "ended"], [])


def test_end_that_could_not_be_sent_survives_a_restart(site: Site) -> None:
    file = site.folder / "admin.jsonl"
    notifier = site.start()
    site.fail(notifier)
    file.unlink()
    file.mkdir()
    site.succeed(notifier)
    notifier.close()

    file.rmdir()
    site.succeed(site.start())
    assert site.list_events() == ["ended"]


def test_standby_in_the_same_folder_ends_the_outage_only_after_it_has_taken_over(site: Site) -> None:
    owner = site.start()
    site.fail(owner)
    standby = site.start()
    site.clock.advance(2 * STANDBY_RECOVERY_S)
    standby.note_standby(site.rules)
    assert site.list_events() == ["raised"]

    site.kill(owner)
    standby.resume()
    site.succeed(standby)
    assert site.list_events() == ["raised", "ended"]


def test_two_urls_of_one_host_are_both_told_and_stay_private(site: Site) -> None:
    with web_server() as receiver:
        site.set_receiver(f'http = ["http://{receiver.address}/a", "http://{receiver.address}/b"]')
        site.fail(site.start())

    assert sorted(request.path for request in receiver.requests) == ["/a", "/b"]
    assert (site.data / "run" / "lake-outage").stat().st_mode & 0o777 == 0o600


def test_failing_target_of_a_chat_url_floods_nobody_across_restarts_and_holds_back_no_end(site: Site) -> None:
    with web_server() as service:
        service.responses = [(403, {}), (200, {})] * 20
        site.set_receiver(f'chat = "ntfy://{service.address}/anna/ben?mode=private"')
        for _ in range(3):
            notifier = site.start()
            site.fail(notifier)
            site.fail(notifier)
            notifier.close()
        site.succeed(site.start())

    texts = [json.loads(request.body)["message"] for request in service.requests[1::2]]
    assert [text.startswith("Over:") for text in texts] == [False, False, True, True]


def test_damaged_record_is_reported_and_the_next_outage_is_sent(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    (site.data / "run").mkdir(parents=True)
    (site.data / "run" / "lake-outage").write_text('{"outage": {"id"')

    site.fail(site.start())

    assert "the record of an outage of the lake is damaged" in caplog.text
    assert site.list_events() == ["raised"]
