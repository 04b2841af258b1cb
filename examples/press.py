# /// script
# dependencies = ["asyncua>=2.1,<3"]
# [tool.edgewater.config]
# url = ""           # such as opc.tcp://192.168.1.30:4840
# parent = "i=85"    # the node to browse; this is the folder Objects
# user = ""          # its password is the secret `password`
# security = ""      # such as Basic256Sha256,SignAndEncrypt,client.der,client-key.pem,server.der
# application_uri = "urn:edgewater:press"  # as in the client's certificate
# interval_ms = 500
# ///
"""Record every variable below one node of an OPC UA server, with the times that the machine gives them.

    edgewater config set press url=opc.tcp://192.168.1.30:4840 'parent=ns=2;s=Press' user=operator
    edgewater secrets set press password
    edgewater deploy examples/press.py --to press-1

When the connection is lost, the function raises. The agent reports that, and starts it again.
"""

from __future__ import annotations

import asyncio
import json
from collections import deque
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from typing import Any

from asyncua import Client, Node, ua

from edgewater import config, continuous, state_dir

NODES_PER_REQUEST = 100  # Small controllers refuse large requests.
QUEUED_CHANGES = 10  # The server keeps this many changes of a variable between two messages.
TIMEOUT_S = 10
GOOD = "Good"

Reading = tuple[int, str, object]


@continuous
async def press() -> AsyncIterator[list[Reading]]:
    """Subscribe to the variables, and yield their changes."""
    async with await create_client() as client:
        names = await browse(client, client.get_node(config["parent"]))
        recorder = Recorder(names, await read_server_time(client))
        try:
            await subscribe(client, recorder)
            while True:
                await asyncio.sleep(0.25)
                yield recorder.pop_readings()
                # Only a request tells a quiet machine from a dead connection.
                recorder.server_time_us = await read_server_time(client)
        except (OSError, ua.UaError) as error:
            for name in names.values():
                recorder.record(name, None, "BadNoCommunication")
            yield recorder.pop_readings()
            raise ConnectionError(f"the subscription at {config['url']} has ended: {error!r}") from error
        finally:
            recorder.save()


async def create_client() -> Client:
    """Return a client with the configured address, login and encryption."""
    if not config["url"]:
        raise ValueError("the server's address is missing; set `url` in the configuration to opc.tcp://HOST:4840")

    client = Client(config["url"], timeout=TIMEOUT_S, watchdog_intervall=TIMEOUT_S)
    client.session_timeout = 60_000  # A controller has few sessions, so a lost one must expire soon.
    client.application_uri = config["application_uri"]
    if config["user"]:
        client.set_user(config["user"])
        client.set_password(config["password"])
    await client.set_security_string(config["security"])
    return client


async def browse(client: Client, parent: Node) -> dict[Node, str]:
    """Return the variables below `parent` with their paths, such as Hydraulics.Pressure."""
    variables: dict[str, Node] = {}
    visited = {parent, client.nodes.server}  # The server's own diagnostics are left out.
    pending = deque([(parent, "")])
    while pending:
        folder, prefix = pending.popleft()
        for reference in await folder.get_children_descriptions():
            node = client.get_node(reference.NodeId)
            if node in visited or reference.ReferenceTypeId == ua.NodeId(ua.ObjectIds.HasProperty):
                continue
            visited.add(node)

            path = f"{prefix}{reference.BrowseName.Name}"
            if path in variables:
                path += f" ({node})"
            if reference.NodeClass == ua.NodeClass.Variable:
                variables[path] = node
            pending.append((node, f"{path}."))

    if not variables:
        raise ValueError(f"the server has no variables below {parent}; check `parent` in the configuration")
    return {node: path for path, node in variables.items()}


async def subscribe(client: Client, recorder: Recorder) -> None:
    """Subscribe to all variables. One that the server refuses gets the reason as its quality."""
    subscription = await client.create_subscription(config["interval_ms"], recorder)
    nodes = list(recorder.names)
    for start in range(0, len(nodes), NODES_PER_REQUEST):
        chunk = nodes[start : start + NODES_PER_REQUEST]
        results = await subscription.subscribe_data_change(
            chunk, queuesize=QUEUED_CHANGES, sampling_interval=config["interval_ms"]
        )
        for node, result in zip(chunk, results, strict=True):
            if isinstance(result, ua.StatusCode):
                recorder.record(recorder.names[node], None, result.name)


async def read_server_time(client: Client) -> int:
    """Return the time of the server's clock, which may differ from the device's."""
    time = await client.get_node(ua.ObjectIds.Server_ServerStatus_CurrentTime).read_value()
    return to_microseconds(time) or to_microseconds(datetime.now(UTC))


def to_microseconds(time: datetime | None) -> int:
    """Return a Unix time, or 0 if there is none. Servers also send the year 1601 or 1970 for that."""
    if time is None or time.year < 2000:
        return 0
    return round(time.timestamp() * 1_000_000)


class Recorder:
    """Turns the notifications of one connection into readings."""

    def __init__(self, names: dict[Node, str], server_time_us: int) -> None:
        self.names = names
        self.server_time_us = server_time_us
        self._readings: list[Reading] = []
        self._recorded: set[str] = set()
        self._unsupported: set[str] = set()

        self._file = state_dir() / "latest.json"
        self._latest: dict[str, tuple[int, str]] = {}  # The time and quality of each variable's latest reading.
        try:
            self._latest = json.loads(self._file.read_bytes())
        except (FileNotFoundError, ValueError):
            print("no earlier readings are known, so all current values keep their times")

    def datachange_notification(self, node: Node, value: object, data: Any) -> None:
        """Record a change. asyncua calls this method, at first with the current value."""
        name = self.names[node]
        if isinstance(value, ua.LocalizedText):
            value = value.Text
        elif isinstance(value, datetime):
            value = value.isoformat()
        elif not isinstance(value, int | float | str | None) and name not in self._unsupported:
            print(f"{name} is left out, because a {type(value).__name__} is neither a number nor a text")
            self._unsupported.add(name)

        sample = data.monitored_item.Value
        quality = GOOD if sample.StatusCode.is_good() else sample.StatusCode.name
        time_us = to_microseconds(sample.SourceTimestamp) or to_microseconds(sample.ServerTimestamp)
        self.record(name, value, quality, time_us)

    def record(self, name: str, value: object, quality: str, time_us: int = 0) -> None:
        """Record a value, or `unavailable` if its quality is not good. Charts and SQL treat that text as a gap."""
        if name in self._unsupported:
            return

        latest_us, latest_quality = self._latest.get(name, (0, GOOD))
        is_transition = quality != latest_quality or name not in self._recorded
        if not time_us or (is_transition and time_us <= latest_us):
            # A value that outlasted a gap still has its old time, with which it would not end the gap.
            time_us = max(self.server_time_us, latest_us + 1)

        self._readings.append((time_us, name, value if quality == GOOD else "unavailable"))
        if quality != latest_quality:
            self._readings.append((time_us, f"{name}.quality", quality))
        self._latest[name] = (time_us, quality)
        self._recorded.add(name)

    def pop_readings(self) -> list[Reading]:
        """Return the readings since the last call."""
        readings, self._readings = self._readings, []
        return readings

    def save(self) -> None:
        """Keep the latest times and qualities for the next connection."""
        self._file.write_text(json.dumps(self._latest), "utf-8")
