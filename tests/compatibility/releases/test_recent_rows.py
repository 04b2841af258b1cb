"""An agent changes between a release and the current code while its recent file has rows."""

import sys
from collections import defaultdict

import pytest

from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.protocol.wire import Kind, batch_body, decode_header
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.processes import Product, edgewater
from tests.support.services.released import released_program, run_by
from tests.support.services.released_wheels import LATEST_RELEASE
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import until

WITHOUT_RECENT_FILE = "fa8fc09e"
"""The last release whose agent ignores that file."""
FUNCTION = """
import itertools
import os

from edgewater import every

numbers = itertools.count()

@every(0.05)
def boiler():
    return {os.environ["RUN_NAME"]: next(numbers)}
"""


@pytest.mark.parametrize("commit", [LATEST_RELEASE, pytest.param(WITHOUT_RECENT_FILE, marks=pytest.mark.extended)])
def test_upgrade_and_rollback_deliver_each_answered_row_once(commit, tmp_path):
    """An agent with the file has a commit interval of a minute, so only a stop or a start puts its rows on the disk."""
    released = released_program(commit)
    release_has_file = commit != WITHOUT_RECENT_FILE
    (tmp_path / "boiler.py").write_text(FUNCTION)
    answered_rows = {}

    with EmbeddedMqtt(tmp_path / "run") as broker, Acknowledger(broker.port) as bridge:
        words = ("agent", "run", tmp_path / "boiler.py", "--device", "pump-7", "--mqtt", broker.url)
        folders = ("--dir", tmp_path / "spool", "--run-dir", tmp_path / "run")
        agent = Product(tmp_path / "run", "agent-pump-7", edgewater(*words, *folders, "--drain-timeout-s", "0.2"))

        def count_answered_rows():
            status = agent.ready()
            return status["rows_accepted"] + status.get("rows_held", 0)

        def run_until_backlog(name, program, *, starts_online):
            agent.environment["RUN_NAME"] = name
            has_file = program is None or release_has_file
            agent.environment["EDGEWATER_AGENT__SPOOL_COMMIT_INTERVAL_S"] = "60" if has_file else "0"
            bridge.rows_max = sys.maxsize if starts_online else bridge.rows
            run_by(agent, program).start()
            if starts_online:
                until(lambda: len(_list_numbers(bridge)[name]) > 10, what=f"rows of {name}")

            bridge.rows_max = bridge.rows
            rows = max(count_answered_rows(), len(_list_numbers(bridge)[name]))
            until(lambda: count_answered_rows() > rows + 10, what=f"the backlog of {name}")
            answered_rows[name] = count_answered_rows()

        end_release = agent.kill if release_has_file else agent.terminate
        try:
            run_until_backlog("released", released, starts_online=False)
            end_release()
            run_until_backlog("killed_while_sending", None, starts_online=True)
            agent.kill()
            run_until_backlog("stopped_while_holding", None, starts_online=False)
            agent.terminate()
            run_until_backlog("rolled_back", released, starts_online=True)
            agent.terminate()
            run_until_backlog("stopped_while_sending", None, starts_online=True)
            agent.terminate()
            run_until_backlog("rolled_back_again", released, starts_online=True)
            agent.terminate()

            run_until_backlog("killed_before_rollback", None, starts_online=True)
            agent.kill()
            if not release_has_file:
                # The release ignores this run's file, which the next upgrade then finds.
                del answered_rows["killed_before_rollback"]
            run_until_backlog("after_the_crash", released, starts_online=True)
            end_release()
            run_until_backlog("upgraded_again", None, starts_online=True)
            bridge.rows_max = sys.maxsize
            until(
                lambda: all(len(_list_numbers(bridge)[name]) >= rows for name, rows in answered_rows.items()),
                what="every backlog",
            )
        finally:
            agent.kill()

    for name, numbers in _list_numbers(bridge).items():
        assert sorted(numbers) == list(range(len(numbers))), name
    assert {decode_header(message)[0].kind for message in bridge.accepted} == {Kind.BATCH}


def _list_numbers(bridge):
    """Return the numbers that have arrived from each run."""
    numbers = defaultdict(list)
    for header, body in map(decode_header, list(bridge.accepted)):
        if header.kind is Kind.BATCH:
            for row in decode_rows(batch_body(header, body), header.rows):
                numbers[row["name"]].append(int(row["value"]))
    return numbers
