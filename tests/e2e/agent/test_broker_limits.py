"""Test the agent against a broker with low limits on message size and in-flight messages."""

from pathlib import Path

from edgewater.protocol.batch_to_rows import decode_column_values
from edgewater.protocol.wire import decode_columns, decode_header
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.wait import DEADLINE_S, until

LARGE = """
import random
from edgewater import every

@every(3600, stream="large")
def large():
    return [{"text": "%0800x" % random.Random(row).getrandbits(3200)} for row in range(2000)]

@every(0.1, stream="small")
def small():
    return {"value": 1.5}
"""

PICTURES = """
import random
from edgewater import every

@every(3600, stream="camera")
def camera():
    return [{"size": size, "wave": [1.5], "photo": random.randbytes(size)} for size in (1000, 200_000, 100_000)]
"""


def test_agent_splits_large_batches_to_fit_the_limits_that_an_mqtt_5_broker_announces(tmp_path: Path) -> None:
    requires("mosquitto")
    (tmp_path / "functions.py").write_text(LARGE)
    with Mosquitto(tmp_path / "mosquitto", lines="max_packet_size 131072\nmax_inflight_messages 3\n") as broker:
        command = edgewater(
            "agent", "run", tmp_path / "functions.py", "--device", "d", "--mqtt", broker.url, "--mqtt-version", "5",
            "--dir", tmp_path / "spool", "--run-dir", tmp_path / "run",
        )  # fmt: skip
        with Acknowledger(broker.port) as log, Product(tmp_path / "run", "agent-d", command) as agent:

            def rows() -> int:
                headers = [decode_header(message)[0] for message in tuple(log.accepted)]
                return sum(header.rows for header in headers if header.stream == "large")

            until(lambda: rows() >= 2000, 2 * DEADLINE_S, "the rows of the large batch")
            assert agent.terminate() == 0
            assert rows() == 2000
            assert agent.status()["connections"] == 1  # type: ignore[index]
            assert max(map(len, log.accepted)) < 131_072


def test_row_over_the_limit_of_a_broker_loses_only_its_picture_with_a_warning(tmp_path: Path) -> None:
    requires("mosquitto")
    (tmp_path / "functions.py").write_text(PICTURES)
    with Mosquitto(tmp_path / "mosquitto", lines="max_packet_size 131072\n") as broker:
        command = edgewater(
            "agent", "run", tmp_path / "functions.py", "--device", "d", "--mqtt", broker.url, "--mqtt-version", "5",
            "--dir", tmp_path / "spool", "--run-dir", tmp_path / "run",
        )  # fmt: skip
        with Acknowledger(broker.port) as log, Product(tmp_path / "run", "agent-d", command) as agent:
            until(
                lambda: sum(decode_header(message)[0].rows for message in tuple(log.accepted)) >= 3, what="three rows"
            )
            warning = "rows of stream camera are sent without their value of column 'photo'"
            until(lambda: warning in str(agent.status()), what="the warning")
            assert agent.terminate() == 0
    rows = []
    for message in log.accepted:
        columns = {column.name: decode_column_values(column) for column in decode_columns(*decode_header(message))}
        for size, wave, photo in zip(columns["size"], columns["wave"], columns["photo"], strict=True):
            rows.append((size, list(wave), photo and len(photo)))
    assert sorted(rows) == [(1000, [1.5], 1000), (100_000, [1.5], 100_000), (200_000, [1.5], None)]
