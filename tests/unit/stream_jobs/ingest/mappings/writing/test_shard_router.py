"""The alert about a shard that does not arrive."""

from edgewater.protocol.sharding import shard_of
from stream_jobs.ingest.mappings.writing.append_queue import EncodedRecord
from stream_jobs.ingest.mappings.writing.shard_placement import ShardPlacement
from stream_jobs.ingest.mappings.writing.shard_router import STUCK_MOVE_ALERT_S, ShardRouter


def test_wait_for_a_moved_shard_counts_from_the_connection_and_not_from_the_boot():
    alerts = []
    router = ShardRouter(alerts.append)
    placements = [ShardPlacement(partition=1, number=2)] * (shard_of("pump") + 1)

    for connected_s in (5000.0, 9000.0):
        router.on_connect(placements, 2, has_lost_records=False)
        assert router.route(0, EncodedRecord("pump", "topic", b"", None)) is None
        router.alert_if_move_is_stuck(connected_s)
        router.alert_if_move_is_stuck(connected_s + STUCK_MOVE_ALERT_S)
        assert alerts == []

    router.alert_if_move_is_stuck(connected_s + STUCK_MOVE_ALERT_S + 1)
    (alert,) = alerts
    assert "has not arrived for 60 s" in alert
