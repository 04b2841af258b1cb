"""Traces for OpenTelemetry: one for each batch, from a function's device to the lake.

A batch has an identity that every part knows. Each derives the same trace id from it and sends its own spans, so no
message carries anything for them: `accept` and `send` by the agent, `append` by the bridge, `land` by the workers.
Samplers judge by the trace id, so all parts keep the same traces.

The standard variables say where to (OTEL_EXPORTER_OTLP_ENDPOINT) and how many. Without them nothing is loaded.
**Delivery**: hints; spans that cannot be sent are dropped. **Bounds**: the SDK's queue, 2,048 spans; the end of a
process waits for its last ones, _TIMEOUT_S a request where nobody says otherwise.
"""

from __future__ import annotations

import functools
import hashlib
import logging
import os
import threading
import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.trace import Tracer

__all__ = ["ON", "begin", "close", "record", "trace_id"]

_TIMEOUT_S = 2.0

log = logging.getLogger("edgewater.system.tracing")


def _says(*names: str) -> str:
    return next((value for name in names if (value := os.environ.get(f"OTEL_{name}"))), "")


ON = (
    bool(_says("EXPORTER_OTLP_TRACES_ENDPOINT", "EXPORTER_OTLP_ENDPOINT"))
    and _says("SDK_DISABLED").lower() != "true"
    and _says("TRACES_EXPORTER") != "none"
)


def begin() -> int:
    """When a span begins, for `record`; 0 without tracing."""
    return time.time_ns() if ON else 0


def trace_id(device: str, epoch: int, seq: int) -> str:
    """Of a batch, in hexadecimal; of a row, SQL says it: `md5(concat_ws('/', device, epoch, seq))`."""
    return hashlib.md5(f"{device}/{epoch}/{seq}".encode(), usedforsecurity=False).hexdigest()


def record(part: str, name: str, began_ns: int, batch: tuple[str, int, int], **more: str | int) -> None:
    """End a span of `part`, called `name`, that began at `began_ns`; it is of a batch (device, epoch, seq)."""
    if not began_ns:
        return
    tracer = _tracer(part)
    if tracer is not None:
        _now.trace_id = int(trace_id(*batch), 16)
        said: dict[str, str | int] = {**dict(zip(("device", "epoch", "seq"), batch, strict=True)), **more}
        attributes = {f"edgewater.{key}": value for key, value in said.items()}
        tracer.start_span(name, start_time=began_ns, attributes=attributes).end()


def close() -> None:
    """Send what waits; for a process that does not come to Python's own end, which does so."""
    for provider in _open:
        provider.shutdown()


_now = threading.local()
_open: list[TracerProvider] = []


@functools.cache
def _tracer(part: str) -> Tracer | None:
    """None, and a word about it, where there can be none: rows go on without."""
    try:
        return _made(part)
    except ModuleNotFoundError as error:
        log.warning("no traces: %s is missing; pip install 'edgewater[telemetry]'", error.name)
    except Exception as error:  # noqa: BLE001 - the SDK's own for a variable it cannot use
        log.warning("no traces: OpenTelemetry refuses its variables: %s", error)
    return None


def _made(part: str) -> Tracer:
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.resources import Resource
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor
    from opentelemetry.sdk.trace.id_generator import RandomIdGenerator

    class Ids(RandomIdGenerator):
        def generate_trace_id(self) -> int:
            return int(_now.trace_id)

    timeout_s = None if _says("EXPORTER_OTLP_TRACES_TIMEOUT", "EXPORTER_OTLP_TIMEOUT") else _TIMEOUT_S
    service = {} if _says("SERVICE_NAME") else {"service.name": f"edgewater-{part}"}
    provider = TracerProvider(resource=Resource.create(service), id_generator=Ids())
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(timeout=timeout_s)))
    _open.append(provider)
    return provider.get_tracer("edgewater")
