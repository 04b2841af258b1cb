"""The end of a shared silence tells each receiver the truth about its own devices."""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import datetime
from pathlib import Path

import pytest

from edgewater.system.clock import read_utc
from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.delivery.delivery_queue import NotificationSender
from edgewater_server.alarms.receivers.notification import SENT, Notification, Outcome
from edgewater_server.alarms.receivers.payloads import build_payload
from edgewater_server.alarms.service import AlarmService
from edgewater_server.alarms.tracking.routing import AlarmRouter
from edgewater_server.alarms.tracking.table import acknowledge_alarm, close_alarm
from lake.commits import Commits, open_commits
from tests.support.fakes.probe_plant import NOTHING, Plant

LAMP = 'mqtt = "{}"\nserver = "mqtt://127.0.0.1"\ntext = "ON"\nover = "OFF"'
RECEIVERS = {
    "operator": 'file = "operator.jsonl"',
    "oak": 'file = "oak.jsonl"\ndevice = "*oak*"',
    "elm": 'file = "elm.jsonl"\ndevice = "*elm*"',
    "elm-chat": 'chat = "json://127.0.0.1"\ndevice = "*elm*"',
    "elm-lamp": LAMP.format("elm") + '\ndevice = "*elm*"',
    "lamp": LAMP.format("all"),
}
CAVEAT = "; a device that is still silent will get its own alarm"


class Market(Plant):
    """The devices of two customers, and a transport that records what each receiver gets."""

    def __init__(self, folder: Path, lake: Commits) -> None:
        self.texts = defaultdict[str, list[str]](list)
        self.last_fields: dict[str, dict[str, str]] = {}
        self.file = folder / "edgewater.toml"
        super().__init__(folder, lake)

    def restart(self, **options: bool) -> None:
        sender = NotificationSender(self.clock, lambda attempt: attempt.run(self._record))
        self.service = AlarmService(
            self.file,
            self.file.parent,
            self.lake,
            clock=self.clock,
            read_status=self._read_status,
            sender=sender,
            **options,
        )

    def _record(self, receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
        for message in messages:
            text = build_payload(receiver, message).decode() if receiver.over else message.fields["text"]
            self.texts[receiver.name].append(re.sub(r"(,| since| to) \d\d \w+ \d\d:\d\d", "", text))
            self.last_fields[receiver.name] = message.fields
            yield SENT

    def lose(self, devices: Sequence[str], condition: str = 'silent = "1m"', alive: Sequence[str] = ()) -> None:
        """Let `devices` report, and then stay silent until they share one alarm."""
        receivers = "".join(f"[to.{name}]\n{settings}\n" for name, settings in RECEIVERS.items())
        self.file.write_text(f'[[alarms]]\nname = "no data"\n{condition}\nto = {[*RECEIVERS]}\n{receivers}')
        self.register(**{device: {"site": "market"} for device in devices if "~" not in device})
        self.report(20, *devices, *alive)
        self.report(120, *alive)
        assert len(self.texts["operator"]) == 1

    def report(self, duration_s: int, *devices: str) -> None:
        self.run(duration_s, dict.fromkeys(devices, 4.0))


@pytest.fixture
def market(tmp_path: Path) -> Iterator[Market]:
    with open_commits(tmp_path / "lake", create=True) as lake:
        yield Market(tmp_path, lake)


@pytest.mark.parametrize(
    ("prefix", "others", "alive"),
    [("", [], []), ("gw~", [], []), ("gw~", ["gw~oak-2", "gw~oak-3"], ["gw"])],
    ids=["site", "gateway", "bus"],
)
def test_device_that_stays_dead_gets_no_all_clear(
    market: Market, prefix: str, others: list[str], alive: list[str]
) -> None:
    oak, dead, back = (prefix + name for name in ("oak", "elm-1", "elm-2"))
    market.lose([oak, dead, back, *others], alive=alive)
    market.report(40, oak, back, *others)
    assert market.texts["oak"][-1].startswith(f"Over: {oak}")
    assert market.texts["elm"] == [f"{dead}, {back}: silent"]

    market.restart()
    market.report(100, oak, back, *others)
    end = f"{dead}: still silent after the end of alarm 1; {back}: back"
    assert market.texts["elm"][1:] == market.texts["elm-chat"][1:] == [end, f"{dead}: silent"]
    assert market.texts["elm-lamp"] == ["ON", "ON"]

    # The end of a gateway's alarm is only about the gateway.
    is_gateway = market.texts["operator"][0] == "gw: silent"
    assert market.texts["operator"][1].endswith(CAVEAT) != is_gateway
    assert ("OFF" in market.texts["lamp"]) == is_gateway

    market.report(20, dead)
    assert market.texts["elm"][-1] == f"Over: {dead}: silent"
    assert market.texts["elm-lamp"][-1] == market.texts["lamp"][-1] == "OFF"


def test_device_that_returns_later_gets_its_all_clear_then_and_once(market: Market) -> None:
    market.lose(["oak", "elm"])
    market.report(40, "oak")
    market.register(elm={"name": "renamed"})
    market.file.write_text(market.file.read_text().replace("'elm',", "'new',").replace("[to.elm]", "[to.new]"))
    market.restart()
    market.report(20, "oak", "elm")
    returned_at = read_utc(market.clock)
    market.report(20, "oak", "elm")
    market.restart()
    market.report(20, "oak", "elm")

    assert market.texts["elm"] + market.texts["new"] == ["elm: silent", "Over: elm: silent"]
    assert market.texts["elm-lamp"] == market.texts["lamp"] == ["ON", "OFF"]
    fields = market.last_fields["new"]
    assert (fields["event"], fields["number"], fields["device"]) == ("ended", "1", "")
    assert datetime.fromisoformat(fields["until"]) == returned_at


@pytest.mark.parametrize("is_restarted", [False, True])
def test_customer_whose_devices_are_back_is_told_once_while_the_bus_alarm_lasts(
    market: Market, is_restarted: bool
) -> None:
    meters = [f"gw~oak-{number}" for number in range(5)]
    market.lose(["gw~elm", *meters], alive=["gw"])
    market.report(60, "gw~elm")
    assert market.texts["elm"] == ["gw~elm: silent", "Over: gw~elm: silent"]
    assert market.texts["elm-lamp"] == ["ON", "OFF"]
    assert len(market.texts["operator"]) == len(market.texts["oak"]) == 1

    if is_restarted:
        market.restart()
    acknowledge_alarm(market.lake, 1, "anna", now=read_utc(market.clock))
    market.report(40, "gw~elm")
    market.report(40, "gw~elm", *meters)
    # The restart is a crash, after which a lamp whose alarm is still open is switched on again.
    assert market.texts.pop("lamp") == (["ON", "ON", "OFF"] if is_restarted else ["ON", "OFF"])
    counts = {name: len(texts) for name, texts in market.texts.items()}
    assert counts == {"operator": 3, "oak": 3, "elm": 2, "elm-chat": 2, "elm-lamp": 2}
    assert market.texts["oak"][-1] == "Over: gw~oak-0, gw~oak-1, gw~oak-2 and 2 more: silent"


def test_device_that_returns_without_its_reading_gets_no_all_clear(market: Market) -> None:
    market.lose(["oak", "elm"], 'silent = "1m"\nreading = "t"')
    market.run(140, {"oak": 4.0, "elm": NOTHING})
    assert market.texts["oak"] == ["oak: t silent", "Over: oak: t silent"]
    assert market.texts["elm"] == ["elm: t silent", "elm: t still silent after the end of alarm 1", "elm: t silent"]


def test_end_of_another_alarm_leaves_the_lamp_of_a_held_end_on(market: Market) -> None:
    market.lose(["oak", "elm"])
    market.file.write_text(market.file.read_text() + '[[alarms]]\nname = "hot"\nreading = "t"\nabove = 8\nto = "lamp"')
    market.run(20, {"oak": 9.0})
    market.report(40, "oak")
    assert market.texts["lamp"] == ["ON", "ON"]


def test_lamp_of_a_held_end_gets_its_command_again_when_the_first_host_takes_back(market: Market) -> None:
    market.lose(["oak", "elm"])
    market.report(20, "oak")
    market.restart(takes_back=True)
    market.report(20, "oak")
    assert len(market.texts["elm"]) == 1
    assert market.texts["elm-lamp"] == ["ON", "ON"]


def test_end_does_not_wait_for_a_device_that_is_no_longer_expected(market: Market) -> None:
    market.lose(["oak", "elm"])
    market.report(20, "oak")
    market.register(elm={"expected": "no"})
    market.report(20, "oak")
    assert market.texts["elm"][1:] == ["elm: still silent after the end of alarm 1"]
    assert market.texts["elm-lamp"] == ["ON", "OFF"]


def test_end_by_a_user_is_not_held_and_gives_its_reason(market: Market) -> None:
    market.lose(["oak", "elm"])
    close_alarm(market.lake, 1, "anna", now=read_utc(market.clock))
    market.report(20)
    assert market.texts["elm"][1:] == ["Over: elm: silent (closed by an operator)"]


def test_summary_without_stored_devices_ends_without_an_all_clear(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Earlier releases stored only a summary's text."""
    choose = AlarmRouter.choose_recipients
    monkeypatch.setattr(AlarmRouter, "choose_recipients", lambda *args: choose(*args)._replace(silent_devices={}))
    market.lose(["oak", "elm"])
    market.restart()
    market.report(20, "oak")
    assert market.texts["elm"][1:] == ["Alarm 1 has ended, but this may still apply: elm: silent"]
