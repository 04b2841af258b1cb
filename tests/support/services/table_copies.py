"""Send batches with keys and deletions to the receivers that hold a copy of a table."""

from collections.abc import Sequence
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pyarrow as pa

from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.receivers.destinations import Destination
from edgewater_server.alarms.receivers.kept_connection import KeptConnection
from edgewater_server.alarms.receivers.notification import Notification
from edgewater_server.alarms.receivers.row_batch import Deletion, RowBatch
from tests.support.services.receivers import list_answers, send


def load_row_receiver(folder: Path, text: str, before: str = '[[results]]\ntable = "made"\nto = "me"') -> Receiver:
    """Write `edgewater.toml` with `before`, and `text` as the body of `[to.me]`. Return that receiver."""
    file = folder / "edgewater.toml"
    file.write_text(f"{before}\n[to.me]\n{text}\n", "utf-8")
    return AlarmConfig(file).receivers["me"]


def make_keyed_batch(
    rows: pa.Table,
    keys: Sequence[str] | None = None,
    deleted: Sequence[str] = (),
    *,
    is_key_written: bool = False,
    connection: KeptConnection | None = None,
) -> RowBatch:
    """Return a batch that deletes the keys in `deleted`, all of the device `pump`, and then sends `rows`."""
    ids = pa.chunked_array([[f"id-{number}" for number in range(rows.num_rows)]], pa.string())
    return RowBatch(
        "made",
        ids,
        rows,
        connection or KeptConnection(),
        is_last=True,
        keys=ids if keys is None else pa.chunked_array([keys], pa.string()),
        is_key_written=is_key_written,
        deletions=[Deletion(f"gone-{number}", key, {"device": "pump"}) for number, key in enumerate(deleted)],
    )


def attempt_batch(receiver: Receiver, batch: RowBatch) -> list[str]:
    """Make attempts until none is needed or one fails, and return the answers. The batch keeps its connection."""
    while batch.pending:
        send(receiver, Notification("rows", Destination("me", ""), datetime.now(UTC), {}, rows=batch))
    return list(list_answers(batch).values())


def send_batch(receiver: Receiver, batch: RowBatch) -> list[str]:
    """Like `attempt_batch()`, but close the connection."""
    with closing(batch.connection):
        return attempt_batch(receiver, batch)
