"""One rule for all customers: what each receiver with a selector gets, and that it learns nothing of the others."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pytest

from edgewater.cli.main import main
from edgewater.errors import SettingsError
from edgewater.system.clock import read_utc
from edgewater_server.alarms import service
from edgewater_server.alarms.definition.audiences import check_audiences
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.rule_checks.coverage import measure_coverage
from edgewater_server.alarms.silence import ingest_status
from edgewater_server.alarms.tracking.table import acknowledge_alarm, close_alarm, mute_alarm
from lake.commits import open_commits
from lake.devices.registry import update_registry
from lake.tables.schema import READINGS
from lake.user_transactions.commit import publish_all
from tests.support.fakes.problem_stack import ProblemStack
from tests.support.services.receivers import mail_server

METERS = {"oak": ["gw~oak-1", "gw~oak-2"], "zelkova": [f"gw~zelkova-{number}" for number in range(4)], "yew": []}
ALL_METERS = [*METERS["oak"], *METERS["zelkova"]]
HOT = 'reading = "heat"\nabove = 50'
QUERY = """sql = "SELECT 'oak-pump' AS device, 'zelkova' AS reading, 77.25 AS value"\ntext = "{reading} {value}" """


class Installer(ProblemStack):
    """Three customers with a pump and a fan each. Two have meters behind a gateway at the installer's own site."""

    seq = 0

    def watch(self, condition: str) -> None:
        text = f'[[alarms]]\nname = "check"\n{condition}\nto = ["customer-*", "admin"]\n'
        for name in METERS:
            text += f'[to.customer-{name}]\nfile = "{self.folder}/{name}.jsonl"\nsite = "{name}"\n'
        self.configure(text)
        self.run()

    def edit(self, old: str, new: str) -> None:
        file = self.folder / "edgewater.toml"
        assert old in file.read_text()
        file.write_text(file.read_text().replace(old, new))
        self.run()

    def register(self, device: str, **values: str) -> None:
        update_registry(self.lake, {device: values}, read_utc(self.clock))

    def send(self, value: float, *devices: str, seconds_ago: int = 0) -> None:
        self.seq += 1
        now_us = self.clock.time_us()
        row = {"ts": now_us - seconds_ago * 10**6, "received_at": now_us, "name": "heat", "value": value}
        rows = [row | {"device": device, "epoch": 1, "seq": self.seq, "row": 0} for device in devices]
        self.lake.write({"readings": pa.Table.from_pylist(rows, READINGS)})
        self.run()

    def read_texts(self, name: str) -> list[str]:
        """Return a receiver's texts without their times, after searching all fields for what is not the customer's."""
        messages = self.read_messages(name)
        if name in METERS:
            foreign = "|".join([*METERS.keys() - {name}, "internal", r"77\.25"])
            assert not re.search(foreign, json.dumps(messages)), messages
        return [re.sub(r"(,| since| to) \d\d \w+ \d\d:\d\d", "", message["text"]) for message in messages]


def read_status_without_lag(directory: Path, needs_devices: bool) -> ingest_status.IngestStatus:
    """Queries run only if a worker has caught up."""
    return ingest_status.read_ingest_status(directory, needs_devices) | {"partitions": {0: {"offset": 0, "end": 0}}}


@pytest.fixture
def stack(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Installer]:
    with open_commits(tmp_path / "lake", create=True) as lake:
        monkeypatch.setattr(service, "read_ingest_status", read_status_without_lag)
        stack = Installer(tmp_path, lake)
        monkeypatch.setattr(ingest_status, "observe_stack", stack.observe)
        registry = {"gw": {"site": "internal", "name": "internal gateway"}, "router": {"site": "internal"}}
        for name, meters in METERS.items():
            registry |= {device: {"site": name} for device in (f"{name}-pump", f"{name}-fan", *meters)}
        update_registry(lake, registry, read_utc(stack.clock))
        stack.devices = {device: {} for device in registry}
        yield stack


def test_end_follows_its_start_when_the_device_moves_to_another_customer(stack: Installer) -> None:
    stack.watch(HOT)
    stack.register("boiler", site="oak", name="oak's")
    stack.send(60, "boiler")

    stack.register("boiler", site="zelkova", name="zelkova's")
    stack.restart()
    stack.send(20, "boiler")
    stack.send(70, "boiler")

    assert stack.read_texts("oak") == ["oak's: heat 60, above 50", "Over: oak's: heat above 50"]
    assert stack.read_texts("zelkova") == ["zelkova's: heat 70, above 50"]
    assert stack.read_texts("yew") == []
    assert len(stack.read_texts("admin")) == 3
    assert stack.service.get_status_fields()["notices"] == []


def test_retraction_of_an_ended_alarm_lacks_the_name_that_the_next_customer_gave(stack: Installer) -> None:
    stack.watch(HOT + '\nfor = "30s"')
    stack.register("boiler", site="oak")
    stack.run(100)
    for value, seconds_ago in ((60, 80), (60, 40), (20, 0)):
        stack.send(value, "boiler", seconds_ago=seconds_ago)

    stack.register("boiler", site="zelkova", name="zelkova's")
    stack.restart()
    stack.send(20, "boiler", seconds_ago=60)
    assert stack.read_texts("oak")[-1].startswith("Retracted")
    assert stack.read_texts("zelkova") == []


def test_edited_selector_applies_to_new_alarms_and_to_the_replay(
    stack: Installer, capsys: pytest.CaptureFixture
) -> None:
    stack.watch(HOT)
    stack.send(60, "oak-pump")
    stack.edit('site = "oak"', 'device = "oak-fan"')
    stack.send(20, "oak-pump")
    stack.send(70, "oak-pump", "oak-fan")
    assert stack.read_texts("oak")[1:] == ["Over: oak-pump: heat above 50", "oak-fan: heat 70, above 50"]

    publish_all(stack.lake)
    assert main(["alarms", "test", "--config", str(stack.folder / "edgewater.toml"), "--dir", str(stack.folder)]) == 0
    (line,) = re.findall(".*customer-.*", capsys.readouterr().out)
    assert re.search("oak-fan.* customer-oak, admin", line)


@pytest.mark.parametrize(
    ("also_silent", "cause"),
    [((), "6 devices behind it"), (("gw",), "internal gateway: silent"), (("gw", "router"), "Site internal")],
    ids=["bus", "gateway", "site of the gateway"],
)
def test_shared_silence_names_only_the_own_devices_until_its_end(
    stack: Installer, also_silent: tuple[str, ...], cause: str
) -> None:
    stack.watch('silent = "1m"')
    stack.silence(*ALL_METERS, *also_silent)
    (start,) = stack.run(100)
    assert cause in start

    stack.edit("[to.customer-oak]", "[to.customer-renamed]")
    stack.restart()
    stack.devices = {device: {} for device in stack.devices}
    stack.run(20)

    assert stack.read_texts("oak") == ["gw~oak-1, gw~oak-2: silent", "Over: gw~oak-1, gw~oak-2: silent"]
    assert stack.read_texts("zelkova")[0] == "gw~zelkova-0, gw~zelkova-1, gw~zelkova-2 and 1 more: silent"
    assert stack.read_texts("yew") == []
    first, last = stack.read_messages("admin")
    assert (last["event"], last["name"]) == ("ended", first["name"])
    assert cause in last["text"]


@pytest.mark.parametrize(
    ("selector", "text"), [('site = "yew"', "Site yew: silent as a whole"), ('device = "yew-fan"', "yew-fan: silent")]
)
def test_dead_site_is_named_only_to_the_owner_of_all_its_devices(stack: Installer, selector: str, text: str) -> None:
    stack.watch('silent = "1m"')
    stack.edit('site = "yew"', selector)
    stack.silence("yew-pump", "yew-fan")
    stack.run(100)
    assert (stack.read_texts("yew"), stack.read_texts("oak")) == ([text], [])


@pytest.mark.parametrize("silent", [ALL_METERS, ["gw"]], ids=["children", "gateway"])
def test_problems_that_begin_together_reach_each_customer_once(stack: Installer, silent: list[str]) -> None:
    stack.watch("problems = true")
    stack.statuses["worker"]["failing"] = [{"step": "internal", "batches": 4, "last_error": "KeyError: yew-pump"}]
    stack.silence(*silent)  # A bridge does not list the children of a silent gateway as silent.
    stack.run(300, 20)
    stack.dead.add("bridge")
    stack.run(300, 20)

    assert [len(stack.read_texts(name)) for name in METERS] == [1, 1, 0]
    assert "step internal" in str(stack.read_texts("admin"))


def test_problem_of_a_gateway_ends_for_each_customer_with_its_own_devices(stack: Installer) -> None:
    stack.watch("problems = true")
    stack.silence("gw")
    stack.devices |= {meter: {"seen_at": stack.now_s - 40, "regular": True} for meter in ALL_METERS}
    stack.run(300, 20)

    stack.devices |= {device: {} for device in ("gw", *METERS["zelkova"])}
    stack.run(300, 20)
    assert stack.read_texts("zelkova")[-1].startswith("Over: gw~zelkova-0")
    assert stack.read_texts("oak") == ["gw~oak-1, gw~oak-2: silent"]

    stack.run(86_400)
    assert stack.read_texts("oak")[1:] == ["gw~oak-1, gw~oak-2: still silent after the end of alarm 1"]


def test_columns_of_a_query_and_names_of_users_reach_only_the_operator(stack: Installer) -> None:
    stack.watch(QUERY)
    acknowledge_alarm(stack.lake, 1, "internal", now=read_utc(stack.clock))
    close_alarm(stack.lake, 1, "internal", now=read_utc(stack.clock))
    stack.restart()
    stack.run()

    assert stack.read_texts("oak") == [
        "oak-pump: check",
        "Acknowledged by an operator: oak-pump: check",
        "Over: oak-pump: check (closed by an operator)",
    ]
    assert stack.read_texts("admin")[-1] == "Over: zelkova 77.25 (closed by internal)"


def test_mute_holds_back_redacted_mails(stack: Installer) -> None:
    with mail_server() as box:
        stack.watch(HOT)
        stack.edit("[to.admin]", f'[mail]\nserver = "{box.address}"\nfrom = "me@installer.example"\n[to.admin]')
        stack.edit(f'file = "{stack.folder}/oak.jsonl"', 'mail = "me@oak.example"')
        stack.edit(HOT, QUERY)
        stack.run(20)
        mute_alarm(stack.lake, 1, "anna", 600, read_utc(stack.clock))
        stack.edit("AS value", "AS value WHERE false")
        stack.edit(" WHERE false", "")
        stack.run(20, 20)
        assert len(box.mails) == 1

        stack.run(600, 20)
        assert len(box.mails) == 2


def test_coverage_warns_of_unreached_devices_and_of_a_mistyped_selector(stack: Installer) -> None:
    def read_warning() -> str:
        return measure_coverage(stack.lake.snapshot(), stack.service.rules)["check"].warning

    stack.watch('silent = "1m"')
    assert read_warning() == ""
    stack.edit('site = "yew"', 'site = "yeww"')
    assert "never notifies customer-yew: no device matches site = 'yeww'" in read_warning()
    stack.edit(', "admin"]', "]")
    assert "notifies nobody of 3 devices (router, yew-fan" in read_warning()


def parse(folder: Path, text: str) -> AlarmConfig:
    (folder / "edgewater.toml").write_text(f'[to.customer-oak]\nfile = "oak.jsonl"\n{text}\n')
    return AlarmConfig(folder / "edgewater.toml")


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("site = []", "toml:3: site is empty"),
        ('site = ""', "toml:3: site is ''"),
        ("label = {}", "label is empty"),
        ('device = "a*"\nlabel.customer = []', "label is empty"),
        ('site = "oak"\nbuilt_in = true', "toml:4: built_in = true cannot be used with site"),
        ('site = "oak"\n[[results]]\ntable = "costs"\nto = "customer-oak"', "does not apply to rows"),
        ('[[results]]\ntable = "costs"\nto = "customer-*"', "there is no receiver"),
    ],
)
def test_receiver_that_would_get_the_data_of_all_customers_is_refused(tmp_path: Path, text: str, error: str) -> None:
    with pytest.raises(SettingsError, match=error):
        parse(tmp_path, text)


@pytest.mark.parametrize(
    ("to", "receivers", "warning"),
    [
        ('"*"', ("customer-oak", "me"), "tells me about all devices"),
        ('["me", "*"]', ("me", "customer-oak"), None),
        ('"val*"', (), "matches no receiver"),
    ],
)
def test_pattern_matches_no_call_and_warns_of_likely_mistakes(
    tmp_path: Path, to: str, receivers: tuple[str, ...], warning: str | None
) -> None:
    others = '[to.me]\nfile = "me.jsonl"\n[to.valve]\ncall = "valve"\nstart = { percent = 0 }\n'
    config = parse(tmp_path, f'site = "oak"\n{others}[[alarms]]\nname = "hot"\n{HOT}\nto = {to}')

    assert config.alarms["hot"].to == receivers
    texts = [notice["text"] for notice in check_audiences(config)]
    assert (texts == []) if warning is None else (warning in texts[0])
