"""The file receiver's lines are whole, and on the disk when they count as sent."""

import json
import os
import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from edgewater_server.alarms.receivers import deliver
from edgewater_server.alarms.receivers.notification import SENT
from tests.support.faults.failing_files import watch_files
from tests.support.faults.power_disk import PowerDisk
from tests.support.services.receivers import load_receiver, message, send


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[PowerDisk]:
    (tmp_path / "live").mkdir()
    with PowerDisk(tmp_path / "live") as disk:
        yield disk


def test_line_that_counts_as_sent_survives_a_power_cut(tmp_path: Path, disk: PowerDisk, seed: int) -> None:
    receiver = load_receiver(tmp_path, f'file = "{disk.root}/alarms.jsonl"')
    with watch_files(disk.root, disk.hook), closing(deliver(receiver, [message(text="first"), message()])) as outcomes:
        assert next(outcomes) == SENT

    for number in range(10):
        disk.cut(tmp_path / str(number), random.Random(seed + number))
        lines = (tmp_path / str(number) / "alarms.jsonl").read_bytes().splitlines()
        assert json.loads(lines[0])["text"] == "first"


def test_message_after_a_torn_line_starts_a_new_line(tmp_path: Path) -> None:
    path = tmp_path / "alarms.jsonl"
    path.write_text('{"event": "rai')
    receiver = load_receiver(tmp_path, f'file = "{path}"')

    send(receiver, message(text="first"))
    send(receiver, message(text="second"))

    assert [json.loads(line)["text"] for line in path.read_text().splitlines()[1:]] == ["first", "second"]


def test_pipe_gets_its_lines_without_a_sync(tmp_path: Path) -> None:
    os.mkfifo(path := tmp_path / "pipe")
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as pipe:
        assert send(load_receiver(tmp_path, f'file = "{path}"'), message(), message()) == [SENT, SENT]
        assert len(pipe.read().splitlines()) == 2


def test_new_file_is_closed_to_other_users_and_an_existing_one_keeps_its_mode(tmp_path: Path) -> None:
    path = tmp_path / "alarms.jsonl"
    receiver = load_receiver(tmp_path, f'file = "{path}"')

    send(receiver, message())
    assert path.stat().st_mode & 0o007 == 0

    path.chmod(0o644)
    send(receiver, message())
    assert path.stat().st_mode & 0o777 == 0o644
