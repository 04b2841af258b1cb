"""Test when a mapping service asks its group for another election."""

import json
from unittest import mock

import pytest

from stream_jobs.failover import LinkWatchdog
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.standby import group as group_module
from stream_jobs.ingest.mappings.standby.election import Claim, Offer


def test_member_rejoins_for_a_new_source_but_not_because_a_leader_of_0_4_drops_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    membership = mock.Mock()
    monkeypatch.setattr(group_module, "GroupMembership", membership)
    group = group_module.MappingGroup(MappingSettings(), LinkWatchdog(dict))
    group.offer = Offer("new", (Claim("plant", source_ids=("north",)),))
    group.tick(is_log_ready=True)
    (_, assignor, take_assignment), options = membership.call_args

    offer = json.loads(assignor.get_user_data())
    del offer["claims"][0]["source_ids"]
    assignments = assignor.assign({group.member: json.dumps(offer).encode(), "old": b'{"service": "old"}'})
    membership.return_value.configure_mock(failure=None, latest=(1, assignments[group.member]))
    take_assignment()
    assert not options["needs_rejoin"]()

    group.offer = Offer("new", (Claim("plant", source_ids=("south",)),))
    assert options["needs_rejoin"]()
