"""A disk that is really full reaches a receiver, although the alarm service can store nothing."""

import json
from pathlib import Path

import pytest

from tests.support.faults.chaos_disk import full_disk, small_disk
from tests.support.required import requires
from tests.support.services.receivers import web_server
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

FUNCTION = 'from edgewater import every\n@every(0.5)\ndef boiler():\n    return {"temperature": 71.5}\n'
RULE = '[[alarms]]\nname = "problems"\nproblems = true\nfor = "15s"\nto = "admin"\n[to.admin]\nhttp = "http://{}/"\n'


@pytest.mark.extended
@pytest.mark.timeout(400)
def test_full_disk_is_sent_once_and_ends_when_space_is_freed(tmp_path: Path) -> None:
    requires("small-disk")
    disk, settings, function = tmp_path / "disk", tmp_path / "edgewater.toml", tmp_path / "boiler.py"
    function.write_text(FUNCTION)

    with web_server() as receiver, small_disk(disk, "256m"):

        def list_messages() -> list[dict[str, str]]:
            messages = [json.loads(request.body) for request in receiver.requests]
            return [message for message in messages if "cannot use its lake" in message["text"]]

        settings.write_text(RULE.format(receiver.address))
        up = RunningStack(disk / "data", str(function), "--mqtt-port", "0", "--config", str(settings))
        try:
            up.start()
            until(up.rows, what="rows")
            with full_disk(disk):
                (start,) = until(list_messages, what="the message about the disk")
                assert "no space left" in start["text"]

            until(lambda: len(list_messages()) > 1, what="its end")
            assert [message["event"] for message in list_messages()] == ["raised", "ended"]
            up.interrupt()
        finally:
            up.product.kill()
