"""Connect the log writer of mappings to the fake log, and move its shards as the bridges would."""

from collections.abc import Callable
from concurrent.futures import Future

from edgewater.errors import EdgewaterError, RetryError
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.shard_tables import ShardTable, encode_table
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES
from edgewater.protocol.wire import Header, Kind, encode_marker
from edgewater.system.clock import ManualClock
from stream_jobs.checkpoints.restore import try_decode_header
from tests.support.fakes.fake_log import FakeLog, FakeLogClient, FakeLogProducer


class MappingLog(FakeLog):
    """A `FakeLog` with two partitions and the writer's latest producer, whose appends the test completes."""

    def __init__(self) -> None:
        super().__init__(ManualClock(), partitions=2)
        self.producer = FakeLogProducer(self)
        self.down = False
        self.tries = 0

    def connect(self, _settings: object) -> FakeLogClient:
        self.tries += 1
        if self.down:
            raise RetryError("the log is down")
        return FakeLogClient(self)

    def connect_producer(self, _settings: object) -> FakeLogProducer:
        self.producer = FakeLogProducer(self)
        return self.producer

    def answer(self, count: int = 1000, at: int = 0) -> None:
        """Complete up to `count` appends, starting with the one at index `at`."""
        for request in self.producer.waiting[at : at + count]:
            self.producer.complete(request)

    def list_waiting_partitions(self) -> list[int]:
        """Return the partition of each append in flight."""
        return [request.partition for request in self.producer.waiting]

    def list_values(self) -> list[bytes]:
        return [record.value for partition in range(self.partitions) for record in self.records(LOG_BATCHES, partition)]

    def lose_batches(self) -> None:
        for partition in range(self.partitions):
            self.truncate(LOG_BATCHES, partition, 0)

    def move(self, shard: int) -> None:
        """Write a table that moves a shard to the other partition. `mark_out()` and `mark_in()` write the markers."""
        last = self.tables()[-1]
        owners = list(last.partitions)
        owners[shard] = 1 - owners[shard]
        self.append(LOG_TABLES, 0, None, encode_table(ShardTable(1, last.number + 1, tuple(owners))))

    def mark_out(self, shard: int, table_number: int | None = None) -> None:
        """Append the OUT marker of a table, by default the last, to the shard's old partition."""
        before, after = self.tables()[:table_number][-2:]
        marker = encode_marker(Kind.OUT, shard=shard, table_number=after.number)
        self.append(LOG_BATCHES, before.partitions[shard], None, marker)

    def mark_in(self, shard: int, table_number: int | None = None) -> None:
        """Append the IN marker, with the state as of OUT, to the shard's new partition."""
        before, after = self.tables()[:table_number][-2:]
        old_partition = before.partitions[shard]
        dedup = PartitionDedup(old_partition, self.tables()[0].partitions)
        out_offset = 0
        for record in self.records(LOG_BATCHES, old_partition):
            header, body = try_decode_header(record.value)
            if dedup.apply(record.offset, record.append_time_ms, header, bytes(body)).outcome is Outcome.MOVED:
                out_offset = record.offset

        state = dedup.shard_state(shard)
        marker = encode_marker(Kind.IN, shard=shard, table_number=after.number, out_offset=out_offset, state=state)
        self.append(LOG_BATCHES, after.partitions[shard], None, marker)

    def deduplicated(self) -> list[tuple[str, int]]:
        """Return the (device, seq) pairs that deduplication accepts in both partitions."""
        return sorted((header.device, header.seq_first) for header, _ in self.list_accepted())

    def list_accepted(self) -> list[tuple[Header, bytes]]:
        accepted = []
        for partition in range(self.partitions):
            dedup = PartitionDedup(partition, self.tables()[0].partitions)
            for record in self.records(LOG_BATCHES, partition):
                header, body = try_decode_header(record.value)
                outcome = dedup.apply(record.offset, record.append_time_ms, header, bytes(body)).outcome
                if outcome is Outcome.ACCEPTED and header is not None:
                    accepted.append((header, bytes(body)))
        return accepted


def at_once(function: Callable[..., object], *arguments: object) -> Future[object]:
    """Run the function immediately instead of in a thread."""
    future: Future[object] = Future()
    try:
        future.set_result(function(*arguments))
    except EdgewaterError as error:
        future.set_exception(error)
    return future
