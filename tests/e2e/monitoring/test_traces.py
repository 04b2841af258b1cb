"""Test the traces that a running stack sends to a local collector."""

from pathlib import Path

import lake
from tests.support.fakes.trace_receiver import TraceReceiver
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

FUNCTION = """\
from edgewater import every

@every(0.2)
def boiler():
    return {"temperature": 71.5}
"""
HOPS = [
    ("edgewater-agent", "accept"), ("edgewater-agent", "send"), ("edgewater-bridge", "append"),
    ("edgewater-worker", "land"),
]  # fmt: skip


def test_sampled_batch_has_ordered_spans_from_agent_to_lake_and_a_derivable_trace_id(
    tmp_path: Path, executed: None
) -> None:
    (tmp_path / "boiler.py").write_text(FUNCTION)
    up = RunningStack(tmp_path / "data", str(tmp_path / "boiler.py"), "--device", "cellar", "--mqtt-port", "0")
    with TraceReceiver() as receiver:
        up.product.environment = {
            "OTEL_EXPORTER_OTLP_ENDPOINT": receiver.url, "OTEL_BSP_SCHEDULE_DELAY": "200",
            "OTEL_TRACES_SAMPLER": "traceidratio", "OTEL_TRACES_SAMPLER_ARG": "0.5",
        }  # fmt: skip
        try:
            up.start()

            def landed() -> list[str]:
                return [one for one, spans in receiver.traces.copy().items() if len(spans) >= len(HOPS)]

            until(lambda: len(landed()) > 10, what="ten traces")
            assert up.interrupt() == 0
        finally:
            up.product.kill()
    for identifier, spans in receiver.traces.items():
        # A device resends batches that are not acknowledged in time, so spans may repeat.
        ordered = dict.fromkeys((one.service, one.name) for one in sorted(spans, key=lambda span: span.start_ns))
        assert list(ordered) == HOPS, identifier
        assert all(span.start_ns <= span.end_ns for span in spans)
        assert int(identifier[16:], 16) < 1 << 63
    rows = lake.open(tmp_path / "data" / "lake").query(
        "SELECT seq, md5(concat_ws('/', device, epoch, seq)) AS trace FROM readings"
    )
    found = {row["trace"]: row["seq"] for row in rows.dicts()}
    traced_seqs = {one: spans[0].attributes["edgewater.seq"] for one, spans in receiver.traces.items()}
    assert traced_seqs.items() <= found.items()
    assert 0 < len(receiver.traces) < len(found)
