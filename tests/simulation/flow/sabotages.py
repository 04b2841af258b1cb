"""Mutations that each remove one safety rule from the pipeline. The simulation must detect every one.

A sabotage replaces text in the product's source, as in `tests.simulation.lake_transaction.sabotages`. If the text no
longer matches, that is an error, so no rule silently goes untested. Guarantees of the fake Kafka log are disabled
through an attribute of the simulation instead.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from unittest.mock import patch

from tests.simulation.lake_transaction.sabotages import Edit, edited

from .plan import SLOW_LINK


@dataclass(frozen=True)
class Sabotage:
    """A rule and what is done to remove it. `focus`: faults that happen more often while it is looked for, those named
    twice twice as often."""

    rule: str
    edits: tuple[Edit, ...] = ()
    attributes: tuple[tuple[str, object], ...] = ()
    focus: tuple[str, ...] = ()


SPOOL = "edge_agent.spool.spool:Spool."
SENDER = "edge_agent.uplink.sender:Sender."
INTAKE = "edge_agent.uplink.intake:BatchIntake."
RECOVERY = "edge_agent.uplink.intake:restore_recent_batches"  # The name that its caller has imported.
UPLINK = "edge_agent.uplink.send_window:SendWindow."
FAILOVER = "edge_agent.uplink.broker_failover:BrokerFailover."
QUEUE = "edge_agent.uplink.send_queue:SendQueue."
DELIVERY = "edge_agent.uplink.delivery_progress:DeliveryMonitor."
DEDUP = "edgewater.protocol.dedup:PartitionDedup."
BRIDGE = "stream_jobs.ingest.bridge.partition_state:BridgePartitionState."
CHECKPOINTS = "stream_jobs.ingest.bridge.checkpoint_schedule:CheckpointScheduler."
HANDOVERS = "stream_jobs.worker.positions.shard_handover:HandoverTracker."
RESTORER = "stream_jobs.worker.positions.partition_restorer:PartitionRestorer."
LAKE_FOLD = "lake.transaction_log.log_state:LogState."
COORDINATOR = "lake.transaction_log.coordinator:Coordinator."

_MOVING = ("table", "foreign", "double", "append_fails", "pause_bridge", "kill_bridge")
_LATE = ("table", "pause_bridge")

_FORGETS_OUT = """
    for shard in dedup._shards.values():
        if shard.out_offset >= 0:
            shard.owned, shard.out_offset = True, -1
    """


SABOTAGES = (
    # The device
    Sabotage(
        "the device trims on acknowledgements, not on PUBACK",
        (
            Edit(
                f"{SENDER}_publish_messages",
                "self._count_sent(spooled)",
                "self._trimmer.acknowledged[spooled.epoch] = spooled.seq_last",
            ),
        ),
    ),
    Sabotage(
        "a reopened spool uses no seq of an earlier opening again",
        (
            Edit(
                f"{SPOOL}_load",
                "self._sessions.add(SpoolSession(epoch, priority, acknowledged, last_seq, own=False))",
                "self._sessions.add(SpoolSession(epoch, priority, acknowledged, last_seq, own=True))",
            ),
        ),
        focus=("copy", "restore", "kill_device"),
    ),
    Sabotage(
        "a function is answered after the spool's commit",
        (
            Edit(
                "edge_agent.uplink.spool_writer:SpoolWriter._append",
                "results = self._spool.append(",
                '[self._acknowledge(each.token, "") for each in batches]\n        results = self._spool.append(',
            ),
        ),
        focus=("kill_device",),
    ),
    Sabotage(
        "the spool's commit is synced",
        (Edit("edge_agent.spool_file:SpoolFile._prepare", "PRAGMA synchronous = FULL", "PRAGMA synchronous = NORMAL"),),
        focus=("kill_device",),
    ),
    Sabotage(
        "a held batch is in the recent file before its function is answered",
        (Edit(f"{INTAKE}_hold", "self._recent.append([held])", "pass"),),
        focus=("kill_device",),
    ),
    Sabotage(
        "a held batch that was committed is not recovered again",
        (Edit(RECOVERY, "marks.get(record.mark_name, 0)", "0"),),
        focus=("kill_busy_device",),
    ),
    Sabotage(
        "a live batch is recovered from the recent file",
        (Edit(RECOVERY, "spool.unsaved.add(record)", "pass"),),
        focus=("kill_busy_device",),
    ),
    Sabotage(
        "no batch is live after a failed commit",
        (Edit(f"{SPOOL}can_append_unsaved", "self._file.has_failed_commit or self.disk_problem", "False"),),
        focus=("kill_busy_device", "kill_busy_device"),
    ),
    Sabotage(
        "what the spool drops becomes a gap record",
        (
            Edit(
                "edge_agent.spool.messages:MessageTable._write_merged_gap",
                "self.replace_with_gap(epoch, (first, last), reason, listed, change)",
                "self.delete(epoch, first, last, change)",
            ),
        ),
    ),
    Sabotage(
        "the device asks again when no acknowledgement comes",
        (Edit(f"{UPLINK}check_stalls", "due = True", "due = False"),),
        focus=("lose", "kill_bridge"),
    ),
    # A slow link
    Sabotage(
        "a batch's stall timer starts when the broker has it",
        (Edit(f"{UPLINK}_reset_stall_timer", " and not is_in_transit", ""),),
        focus=SLOW_LINK,
    ),
    Sabotage(
        "a session's first acknowledgement causes no resend",
        (Edit(f"{UPLINK}_acknowledge", " and not session.unsent", ""),),
        focus=SLOW_LINK,
    ),
    Sabotage(
        "a late acknowledgement causes no resend",
        (Edit(f"{UPLINK}_acknowledge", " and not was_only_late", ""),),
        focus=SLOW_LINK,
    ),
    Sabotage(
        "only a few seconds of data are queued on the link",
        (Edit(f"{QUEUE}_adapt_window", "self._round_trip_s + QUEUE_S", "1000"),),
        focus=SLOW_LINK,
    ),
    Sabotage(
        "the window grows to fill the link",
        (Edit(f"{QUEUE}_adapt_window", "max(self.window_bytes, estimate)", "WINDOW_BYTES_MIN"),),
        focus=SLOW_LINK,
    ),
    Sabotage(
        "a read of the spool is limited to the window",
        (Edit(f"{SENDER}_read_for_request", ", connection.send_queue.room_bytes", ""),),
        focus=SLOW_LINK,
    ),
    Sabotage(
        "new batches are split for a slow link",
        (Edit(f"{SPOOL}_encode_parts", "self.message_bytes_target", "1 << 20"),),
        focus=SLOW_LINK,
    ),
    Sabotage(
        "moving bytes keep a connection open",
        (Edit(f"{QUEUE}on_transfer", "self._progress_at_s = self._monotonic_s()", "pass"),),
        focus=SLOW_LINK,
    ),
    Sabotage(
        "the keep-alive doubles after a large message was cut",
        (Edit(f"{FAILOVER}_adapt_keepalive", "2 * ended.keepalive_s", "KEEPALIVE_S"),),
        focus=SLOW_LINK,
    ),
    Sabotage(
        "a broker that acknowledges nothing is left",
        (Edit(f"{FAILOVER}step", "self._check_pubacks(self.connection) or ", ""),),
        focus=SLOW_LINK,
    ),
    Sabotage(
        "a slow link is no problem",
        (Edit(f"{DELIVERY}check", "self._is_carrying_batches(connection)", "False"),),
        focus=SLOW_LINK,
    ),
    Sabotage(
        "carrying one batch again and again is a problem",
        (Edit(f"{DELIVERY}on_sent", "self._attempts += 1", "pass"),),
        focus=SLOW_LINK,
    ),
    # The dedup
    Sabotage(
        "the acknowledged seq is the end of the contiguous prefix, not the maximum",
        (
            Edit(f"{DEDUP}_apply", "if header.seq_first > state.acknowledged + 1:", "if False:"),
            Edit(f"{BRIDGE}receive", "elif header.seq_first > position + 1:", "elif False:"),
        ),
    ),
    Sabotage(
        "what is at or below the acknowledged seq is a duplicate",
        (Edit(f"{DEDUP}_apply", "if header.seq_last <= state.acknowledged:", "if False:"),),
    ),
    Sabotage(
        "records of a forgotten epoch are not accepted",
        (Edit(f"{DEDUP}_apply", "if device.may_have_forgotten(header.epoch, header.from_file):", "if False:"),),
        focus=("month", "restore", "copy", "device", "wait"),
    ),
    Sabotage(
        "a closed epoch is kept for its time",
        attributes=(("edgewater.protocol.dedup._FORGET_AFTER_MS", 0),),
        focus=("copy", "restore", "kill_device", "cut"),
    ),
    Sabotage(
        "a partition accepts a shard's records only from IN on",
        (Edit(f"{DEDUP}__init__", "owned=owner == partition", "owned=True"),),
        focus=_MOVING,
    ),
    Sabotage(
        "records after OUT are void",
        (Edit(f"{DEDUP}apply", "if not shard.owned:", "if not shard.owned and shard.out_offset < 0:"),),
        focus=_MOVING,
    ),
    Sabotage(
        "a late OUT is void",
        (
            Edit(
                f"{DEDUP}_move",
                "if header.table_number <= shard.table_number:",
                "if header.table_number <= shard.table_number and not (header.kind is Kind.OUT and shard.owned):",
            ),
            Edit(
                f"{DEDUP}_move",
                "shard.table_number = header.table_number",
                "shard.table_number = max(shard.table_number, header.table_number)",
            ),
        ),
        focus=_LATE,
    ),
    Sabotage(
        "a late IN is void, and sets no acknowledged seq back",
        (
            Edit(
                f"{DEDUP}_move",
                "if header.table_number <= shard.table_number:",
                "if header.table_number <= shard.table_number and header.kind is Kind.OUT:",
            ),
            Edit(f"{DEDUP}_move", "_keep_higher(incoming, shard)", ""),
        ),
        focus=_MOVING,
    ),
    Sabotage(
        "IN has the shard's state",
        (
            Edit(f"{DEDUP}shard_state", "msgspec.msgpack.encode(_entries(self._shards[shard]))", 'b"\\x90"'),
            Edit(f"{HANDOVERS}_go_on_from_lake", "if head is None or", "if True or"),
        ),
        focus=_MOVING,
    ),
    Sabotage(
        "the shard's state is that of the log at OUT, not what its mover knew when it sent OUT",
        (
            Edit(
                "stream_jobs.ingest.bridge.shard_moves:next_due_marker",
                "encode_marker(Kind.OUT, shard=shard, table_number=number)",
                "encode_marker(Kind.OUT, shard=shard, table_number=number, "
                "state=dedups[handover.old].shard_state(shard))",
            ),
            Edit(
                f"{DEDUP}_move",
                "shard.out_offset = offset",
                "shard.out_offset = offset\n"
                "        shard.devices = _restore_shard("
                "False, 0, -1, _shard_decoder.decode(batch_body(header, memoryview(body)))).devices",
            ),
            Edit("tests.simulation.flow.workers:deduplicate", "header.kind is Kind.IN", "not header.device"),
        ),
        focus=_MOVING,
    ),
    # The bridge
    Sabotage(
        "the bridge acknowledges what deduplication has accepted, not what is under way",
        (
            Edit(
                "stream_jobs.ingest.bridge.service:BridgeService._get_acknowledged_seq",
                "return bridge.acknowledged_seq(device, epoch)",
                "ahead = bridge._ahead.get((device, epoch))\n"
                "    return bridge.acknowledged_seq(device, epoch) if ahead is None else ahead.position",
            ),
        ),
        focus=(*2 * ("append",), "append_fails"),
    ),
    Sabotage(
        "a gap in the answers' offsets is read back",
        (
            Edit(
                f"{BRIDGE}read_back_target",
                "if offset > following:\n        return offset + 1",
                "if offset > following:\n        return None",
            ),
            Edit(
                f"{BRIDGE}complete_append",
                "if offset == self.dedup.next_offset:",
                "if offset >= self.dedup.next_offset:",
            ),
        ),
    ),
    Sabotage(
        "a gap that is deleted is not passed over",
        (
            Edit(
                "stream_jobs.ingest.bridge.partition_reader:read_verified",
                "if start > following:",
                "following, last_crc = (start, None) if start > following else (following, last_crc)\n    if False:",
            ),
        ),
        focus=("upkeep", "pause_bridge", "foreign"),
    ),
    Sabotage(
        "an answer without an offset is not trusted",
        (
            Edit(f"{BRIDGE}read_back_target", "return END\n    following", "return None\n    following"),
            Edit(
                f"{BRIDGE}complete_append",
                "if offset == self.dedup.next_offset:",
                "offset = self.dedup.next_offset if offset < 0 else offset\n    if offset == self.dedup.next_offset:",
            ),
        ),
        focus=("append", *2 * ("foreign",), *3 * ("append_fails",)),
    ),
    Sabotage(
        "a checkpoint has the whole deduplication state, OUT too",
        (
            Edit(
                "stream_jobs.checkpoints.restore:_load_initial_state", "    return dedup", f"{_FORGETS_OUT}return dedup"
            ),
        ),
        focus=_MOVING,
    ),
    Sabotage(
        "a checkpoint's offset is that of its acknowledged seqs",
        (
            Edit(
                f"{CHECKPOINTS}write",
                "value = self._encode_checkpoint(reader.topic_id, state.dedup, reader.last_crc)",
                "stale = PartitionDedup.from_bytes(state.dedup.to_bytes())\n"
                "    for epoch in stale.epochs().values(): epoch.acknowledged = max(0, epoch.acknowledged - 1)\n"
                "    value = self._encode_checkpoint(reader.topic_id, stale, reader.last_crc)",
            ),
        ),
        focus=("kill_bridge",),
    ),
    Sabotage(
        "the checkpoint with the highest offset counts, not the one written last",
        (
            Edit(
                "stream_jobs.checkpoints.restore:highest_checkpoint", "(k.checkpoint.offset, -k.position)", "k.position"
            ),
        ),
        focus=3 * ("expire", "pause_bridge", "kill_bridge"),
    ),
    Sabotage(
        "only what nobody has is recorded as lost: the log is read to its end first",
        (
            Edit(f"{BRIDGE}handle_hello", "if not at_end:", "if False:"),
            Edit(f"{BRIDGE}handle_hello", "if key in self._ahead:\n        return HelloAction.WAIT", "pass"),
        ),
        focus=("pause_bridge", "cut", "zombie"),
    ),
    Sabotage(
        "the bridge tells a log that was truncated by the checksum of the record before",
        (
            Edit(
                "stream_jobs.ingest.bridge.partition_reader:read_verified",
                "elif record.crc32 != last_crc:",
                "elif False:",
            ),
            Edit("stream_jobs.checkpoints.restore:matches_log", "if last_crc is None or start >= offset:", "if True:"),
        ),
        focus=4 * ("rewind",),
    ),
    # The log
    Sabotage(
        "the log acknowledges what is synced",
        attributes=(("tests.support.fakes.fake_log.Rules.synced_before_acknowledged", False),),
        focus=("power_log",),
    ),
    Sabotage(
        "the log serves what is synced",
        attributes=(("tests.support.fakes.fake_log.Rules.synced_before_served", False),),
        focus=(*2 * ("append", "append_fails"), *3 * ("foreign",)),
    ),
    Sabotage(
        "the log keeps what the lake has not",
        attributes=(("tests.simulation.flow.world.World.retention_after_lake", False),),
        focus=("upkeep",),
    ),
    # The worker
    Sabotage(
        "the worker tells a log that was truncated by the checksum of the record before",
        (
            Edit(
                "stream_jobs.worker.positions.resume_position:choose_resume_offset",
                "if facts.last_crc is not None and",
                "if False and",
            ),
        ),
        focus=(*3 * ("rewind",), "kill_worker"),
    ),
    Sabotage(
        "behind records that a limit deleted unlanded, their epochs go on",
        (
            Edit(
                "stream_jobs.worker.positions.partition_restorer:restore_assigned_partition",
                "if (bridge_state := later(facts.start)) is not None:",
                "if False:",
            ),
        ),
        focus=("expire", "kill_worker", "rebalance"),
    ),
    Sabotage(
        "the deduplication state is in the transaction, acknowledged seqs too",
        (
            Edit(
                "stream_jobs.worker.positions.partition_restorer:restore_assigned_partition",
                "else PartitionDedup.from_bytes(committed.state)",
                "else PartitionDedup(partition, first_table)",
            ),
        ),
    ),
    Sabotage(
        "the lake's deduplication state has OUT",
        (
            Edit(
                "stream_jobs.worker.positions.partition_restorer:restore_assigned_partition",
                "    dedup.next_offset = offset",
                f"{_FORGETS_OUT}dedup.next_offset = offset",
            ),
        ),
        focus=(*_MOVING, "kill_worker", "rebalance"),
    ),
    Sabotage(
        "rows and offsets are one transaction",
        (
            Edit(
                "stream_jobs.worker.writing.lake_writer:commit_micro_batch",
                "prepared = retry(lambda: lake.prepare(appends, links, with_minutes=True))",
                "retry(lambda: lake.commit(lake.prepare(appends, [], with_minutes=True)))\n"
                "        prepared = retry(lambda: lake.prepare({}, links))",
            ),
        ),
        focus=("kill_worker",),
    ),
    Sabotage(
        "the worker takes a record only at the offset it expects",
        (
            Edit(
                "stream_jobs.worker.consuming.record_buffer:RecordBuffer.offer",
                "if record.offset != expected:",
                "if record.offset < expected:",
            ),
        ),
        focus=2 * ("rebalance", "worker"),
    ),
    Sabotage(
        "the lake's offset decides, not the group's",
        (
            Edit(
                "stream_jobs.worker.positions.resume_position:choose_resume_offset",
                '    return head.offset, ""',
                '    return facts.end, ""',
            ),
        ),
        focus=("kill_worker", "rebalance"),
    ),
    Sabotage(
        "a moved shard's new partition waits at IN until the lake has the old one up to OUT",
        (
            Edit(
                f"{HANDOVERS}_may_pass",
                "waiting.out_partition == partition.number or self.is_complete(waiting, partition.topic_id)",
                "True",
            ),
        ),
        focus=(*_MOVING, "kill_worker", "rebalance"),
    ),
    Sabotage(
        "where the log was truncated, a moved shard goes on from what the lake has of it, not from IN alone",
        (Edit(f"{HANDOVERS}_go_on_from_lake", "if head is None or", "if True or"),),
        focus=(*3 * ("rewind", "table"), "kill_worker"),
    ),
    Sabotage(
        "a worker looks again at a log that was started again",
        (
            Edit(
                f"{RESTORER}check_log_not_restarted",
                "if (self._client_generation, log.connections) != self._restored_connection:",
                "if False:",
            ),
        ),
        focus=(*5 * ("rewind",), "worker"),
    ),
    # The lake
    Sabotage(
        "a worker that lost its partition is fenced",
        (Edit(f"{LAKE_FOLD}why_aborted", "or self._chain_conflict(decision.links)", ""),),
        focus=("rebalance", "pause_worker"),
    ),
    Sabotage(
        "files are synced before the decision that names them",
        (Edit("tests.simulation.flow.workers:stage", "storage.sync_files([path])", "pass"),),
        focus=("power_lake",),
    ),
    Sabotage(
        "a decision is synced before it is applied, a record before the next",
        (
            Edit(f"{COORDINATOR}_group", "self._log.sync()", "pass"),
            Edit("lake.transaction_log.log:TransactionLog.add", "self.sync()", "pass"),
            Edit(
                "tests.simulation.lake_transaction.storage:SimulatedStorage.create",
                "if self.channel.directory:",
                "if False:",
            ),
        ),
        focus=("power_lake",),
    ),
    Sabotage(
        "a table takes a transaction once",
        (Edit("lake.tables.delta:DeltaLog._missing", "if number > present", ""),),
        focus=("kill_worker", "pause_worker", "wait"),
    ),
    Sabotage(
        "the snapshot is published only after the last table",
        (
            Edit(
                f"{COORDINATOR}apply",
                "versions = group.published | self._apply_tables(group)",
                "versions = group.published | {name: group.published.get(name, 0) + 1 for name in group.changes}",
            ),
            Edit(f"{COORDINATOR}apply", "self._upkeep(group)", "self._apply_tables(group)"),
        ),
    ),
    Sabotage(
        "orphans are deleted only after an abort is recorded",
        (
            Edit(
                "lake.transaction_log.file_liveness:FileClassifier.classify",
                "FileState.OPEN if may_be_decided(self._log_state, staging) else FileState.UNNEEDED",
                "FileState.GIVEN_UP",
            ),
        ),
        focus=("clean", "kill_worker", "pause_worker"),
    ),
    Sabotage(
        "a record of the log is ours only when its id is",
        (
            Edit(
                "lake.transaction_log.log:TransactionLog._create",
                "return content is not None and decode_record(content, record.number).id == record.id",
                "return True",
            ),
        ),
        focus=3 * ("pause_worker", "reply"),
    ),
)


@contextmanager
def sabotaged(sabotage: Sabotage) -> Iterator[None]:
    """The product without the rule."""
    with ExitStack() as stack:
        stack.enter_context(edited(sabotage.edits))
        for target, value in sabotage.attributes:
            stack.enter_context(patch(target, value))
        yield
