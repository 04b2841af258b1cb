"""An agent whose identity is on a full or read-only disk."""

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from edge_agent.enrollment import join
from edge_agent.enrollment.standby_brokers import store_standby_brokers
from edge_agent.settings import AgentSettings
from edgewater.protocol.health_reports import join_problems
from tests.support.fakes.identities import DAY_S
from tests.unit.edge_agent.enrollment.test_renewal import Bench

READ_ONLY = OSError(errno.EROFS, os.strerror(errno.EROFS))


@pytest.mark.parametrize("number", [errno.EROFS, errno.ENOSPC])
def test_last_day_is_reported_from_the_first_failed_write_until_one_succeeds(tmp_path, seed, number):
    bench = Bench(tmp_path, seed)
    bench.answer = OSError(number, os.strerror(number))
    bench.run(3 * 3600)
    assert bench.upkeep.problem.endswith(f"cannot be written: {os.strerror(number)}")
    assert "the certificate ends on 2027-04-15" in join_problems(
        ["a" * 300, "b" * 300, bench.upkeep.problem, "c" * 300]
    )

    bench.answer = None
    bench.run(2 * DAY_S)
    assert bench.upkeep.problem == ""


def test_missing_list_of_standbys_is_not_deleted(tmp_path, monkeypatch):
    unlink = Mock(side_effect=READ_ONLY)
    monkeypatch.setattr(Path, "unlink", unlink)
    store_standby_brokers(tmp_path, [])
    unlink.assert_not_called()


def test_join_line_needs_no_write_once_the_device_has_a_certificate(tmp_path, seed, monkeypatch):
    monkeypatch.setattr(join, "parse_join_line", lambda _: Mock(broker="mqtts://127.0.0.1:8883"))
    monkeypatch.setattr(join, "join", Mock(side_effect=READ_ONLY))
    settings = AgentSettings(device="pump-7", dir=tmp_path, join="line")
    with pytest.raises(OSError, match="Read-only"):
        join.resolve_join_setting(settings)

    bench = Bench(tmp_path, seed)
    assert join.resolve_join_setting(settings).identity == str(bench.directory)
