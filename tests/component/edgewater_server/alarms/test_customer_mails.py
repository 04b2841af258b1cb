"""Search each customer's mails, as an SMTP server gets them, for the marked names of the others and of the server."""

import re
from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pytest

from edgewater.cli.main import main
from edgewater.system.clock import read_utc
from edgewater_server.alarms.delivery.delivery_queue import DeliveryAttempt
from edgewater_server.alarms.delivery.trial import send_trial
from edgewater_server.alarms.self_monitoring.lake_outage import LakeOutageNotifier
from edgewater_server.alarms.silence import ingest_status
from lake.commits import open_commits
from lake.devices.registry import update_registry
from lake.tables.schema import READINGS
from tests.support.fakes.problem_stack import ProblemStack
from tests.support.services.receivers import Mailbox, mail_server

METERS = {
    "oak": [f"gw~oak-{number}" for number in range(5)],
    "zelkova": [f"gw~zelkova-{number}" for number in range(7)],
}
CONDITIONS = {
    "hot": 'reading = "heat"\nabove = 50',
    "silent": 'silent = "1m"',
    "problems": "problems = true",
}
OPERATOR = (
    '[[alarms]]\nname = "server"\nproblems = true\nto = "operator"\n[to.operator]\nmail = "me@operator.example"\n'
)


def format_settings(server: str) -> str:
    text = f'[mail]\nserver = "{server}"\nfrom = "alarms@installer.example"\n'
    for name in METERS:
        text += f'[to.{name}]\nmail = ["me@{name}.example", "night@{name}.example"]\nbuilt_in = false\n'
        for rule, condition in CONDITIONS.items():
            text += f'[[alarms]]\nname = "{name} {rule}"\n{condition}\nsite = "{name}"\nto = "{name}"\n'
    return text


@pytest.fixture
def box() -> Iterator[Mailbox]:
    with mail_server() as mailbox:
        yield mailbox


@pytest.fixture
def stack(tmp_path: Path, box: Mailbox, monkeypatch: pytest.MonkeyPatch) -> Iterator[ProblemStack]:
    with open_commits(tmp_path / "lake", create=True) as lake:
        stack = ProblemStack(tmp_path, lake)
        monkeypatch.setattr(ingest_status, "observe_stack", stack.observe)
        registry = {device: {"site": name} for name in METERS for device in (f"{name}-pump", *METERS[name])}
        update_registry(lake, registry, read_utc(stack.clock))
        stack.devices = {device: {} for device in ("gw", *registry)}
        stack.configure(format_settings(box.address) + OPERATOR)
        stack.run()
        yield stack


def read_mails(box: Mailbox, name: str) -> str:
    """Return the decoded headers and bodies of the mails whose envelope has one of this receiver's addresses."""
    pairs = zip(box.recipients, box.mails, strict=True)
    return "\n".join(f"{mail.items()}\n{mail.get_content()}" for to, mail in pairs if to.endswith(f"@{name}.example"))


def assert_separate(box: Mailbox) -> None:
    assert not re.findall(r".*(?:zelkova|operator|internal|77\.25).*", read_mails(box, "oak"))
    assert not re.findall(r".*(?:oak|operator|internal|66\.25).*", read_mails(box, "zelkova"))


def test_alarms_about_the_server_reach_only_the_operator(stack: ProblemStack, box: Mailbox) -> None:
    box.refused["night@zelkova.example"] = "550 no such user"
    stack.devices["zelkova-pump"] = {"problem": "the spool is full"}
    stack.statuses["worker"]["failing"] = [{"step": "internal", "batches": 4, "last_error": "KeyError: zelkova-pump"}]
    failed = {"deployment": "internal", "kind": "devices", "text": "fails on zelkova-pump"}
    stack.statuses["controller"] = {"ready": True, "deployment_problems": [failed]}
    stack.run(300, 20, 1, 300, 20)
    stack.dead.add("bridge")
    stack.run(300, 20)

    notifier = LakeOutageNotifier(stack.folder, stack.clock, DeliveryAttempt.run)
    for _ in range(2):
        notifier.note_failure("/internal is full", stack.service.rules)
        stack.clock.advance(300)
    notifier.close()

    for text in ("night@zelkova.example", "step internal", "Deployment internal", "No data arrives", "use its lake"):
        assert text in read_mails(box, "operator")
    assert "bridge is down" not in read_mails(box, "operator"), "one message about the bridge is enough"
    assert read_mails(box, "oak") == ""
    assert box.recipients.count("me@zelkova.example") == 1
    assert "the spool is full" in read_mails(box, "zelkova")
    assert_separate(box)


def test_flood_test_message_and_moved_device_name_no_other_customer(stack: ProblemStack, box: Mailbox) -> None:
    now = read_utc(stack.clock)
    row = {"ts": now, "received_at": now, "name": "heat", "epoch": 1, "seq": 1, "row": 0, "function": "measure"}
    values = {"oak": 66.25, "zelkova": 77.25}
    rows = [row | {"device": device, "value": values[name]} for name in METERS for device in METERS[name]]
    stack.lake.write({"readings": pa.Table.from_pylist(rows, READINGS)})
    stack.run(20, 20)
    send_trial(stack.service.rules.receivers["oak"])

    assert "5 alarms: gw~oak-" in read_mails(box, "oak")
    assert "7 alarms: gw~zelkova-" in read_mails(box, "zelkova")
    assert "can reach you" in read_mails(box, "oak")
    assert_separate(box)

    update_registry(stack.lake, {"gw~oak-0": {"site": "zelkova", "name": "zelkova's"}}, read_utc(stack.clock))
    stack.restart()
    stack.run(20)
    assert "it is not watched any more" in read_mails(box, "oak")
    assert "zelkova" not in read_mails(box, "oak")


@pytest.mark.parametrize(
    ("also_silent", "expected"),
    [((), "5 devices behind it are silent"), (("gw",), "gw: silent"), (("oak-pump", "zelkova-pump"), "Site oak")],
    ids=["bus", "gateway", "site"],
)
def test_silence_behind_a_shared_gateway_counts_only_own_devices(
    stack: ProblemStack, box: Mailbox, also_silent: tuple[str, ...], expected: str
) -> None:
    stack.silence(*METERS["oak"], *METERS["zelkova"], *also_silent)
    stack.run(100, 20)
    stack.devices = {device: {} for device in stack.devices}
    stack.run(20)

    assert expected in read_mails(box, "oak")
    assert "Over: " in read_mails(box, "oak")
    assert_separate(box)


@pytest.mark.parametrize(
    ("old", "new", "warning"),
    [
        ('to = "operator"', "to = []", "nobody is notified of the server's own problems"),
        ('"server"\nproblems = true', '"server"\nsilent = "1h"', "nobody is notified of the server's own problems"),
        ('50\nsite = "oak"', "50", "alarm rule oak hot tells oak, which has built_in = false, about all devices"),
    ],
)
def test_status_and_checks_warn_of_a_missing_operator_or_selector(
    stack: ProblemStack, box: Mailbox, capsys: pytest.CaptureFixture, old: str, new: str, warning: str
) -> None:
    assert stack.service.get_status_fields()["notices"] == []

    stack.configure((format_settings(box.address) + OPERATOR).replace(old, new))
    stack.run()
    (notice,) = stack.service.get_status_fields()["notices"]
    assert notice["text"].startswith(warning)

    assert main(["alarms", "check", "--config", str(stack.folder / "edgewater.toml")]) == 0
    assert warning in capsys.readouterr().err
