"""OpenTelemetry tracing, with one trace for each batch from its device to the lake.

Every service derives the same trace id from the batch's device, epoch and seq, so messages carry no trace context. The
agent records the spans `accept` and `send`, the bridge `append`, and the workers `land`. Samplers decide by trace id,
so all services keep the same traces.

The standard variables configure the destination (OTEL_EXPORTER_OTLP_ENDPOINT) and sampling. Without an endpoint the SDK
is not imported. Spans that cannot be sent are dropped.

Limits: the SDK queues 2,048 spans. An exiting process waits for its last spans, by default for _TIMEOUT_S per request.
"""

from __future__ import annotations

import functools
import hashlib
import logging
import os
import threading
import time
from typing import TYPE_CHECKING

from edgewater.install_advice import advise_install

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.trace import Tracer

_TIMEOUT_S = 2.0

log = logging.getLogger("edgewater.system.tracing")


def _get_otel_variable(*names: str) -> str:
    return next((value for name in names if (value := os.environ.get(f"OTEL_{name}"))), "")


ON = (
    bool(_get_otel_variable("EXPORTER_OTLP_TRACES_ENDPOINT", "EXPORTER_OTLP_ENDPOINT"))
    and _get_otel_variable("SDK_DISABLED").lower() != "true"
    and _get_otel_variable("TRACES_EXPORTER") != "none"
)


def begin() -> int:
    """Return the start time of a span, to pass to `record`. Return 0 if tracing is off."""
    return time.time_ns() if ON else 0


def trace_id(device: str, epoch: int, seq: int) -> str:
    """Return a batch's trace id in hexadecimal.

    In SQL, a row's trace id is `md5(concat_ws('/', device, epoch, seq))`.
    """
    return hashlib.md5(f"{device}/{epoch}/{seq}".encode(), usedforsecurity=False).hexdigest()


def record(part: str, name: str, began_ns: int, batch: tuple[str, int, int], **extra_attributes: str | int) -> None:
    """Record the span `name` of service `part`, from `began_ns` until now, for the batch (device, epoch, seq)."""
    if not began_ns:
        return
    tracer = _get_tracer(part)
    if tracer is not None:
        _current.trace_id = int(trace_id(*batch), 16)
        fields: dict[str, str | int] = {**dict(zip(("device", "epoch", "seq"), batch, strict=True)), **extra_attributes}
        attributes = {f"edgewater.{key}": value for key, value in fields.items()}
        tracer.start_span(name, start_time=began_ns, attributes=attributes).end()


def close() -> None:
    """Send the queued spans. Only a process that skips Python's normal shutdown needs to call this."""
    for provider in _providers:
        provider.shutdown()


_current = threading.local()
_providers: list[TracerProvider] = []


@functools.cache
def _get_tracer(part: str) -> Tracer | None:
    """Return the service's tracer. If it cannot be created, log a warning and return None, so that data still flows."""
    try:
        return _create_tracer(part)
    except ModuleNotFoundError as error:
        log.warning("no traces: %s is missing; %s", error.name, advise_install("telemetry"))
    except Exception as error:  # noqa: BLE001 - the SDK raises various errors for invalid variables
        log.warning("no traces: invalid OpenTelemetry variables: %s", error)
    return None


def _create_tracer(part: str) -> Tracer:
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.resources import Resource
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor
    from opentelemetry.sdk.trace.id_generator import RandomIdGenerator

    class Ids(RandomIdGenerator):
        def generate_trace_id(self) -> int:
            return int(_current.trace_id)

    timeout_s = None if _get_otel_variable("EXPORTER_OTLP_TRACES_TIMEOUT", "EXPORTER_OTLP_TIMEOUT") else _TIMEOUT_S
    service = {} if _get_otel_variable("SERVICE_NAME") else {"service.name": f"edgewater-{part}"}
    provider = TracerProvider(resource=Resource.create(service), id_generator=Ids())
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(timeout=timeout_s)))
    _providers.append(provider)
    return provider.get_tracer("edgewater")
