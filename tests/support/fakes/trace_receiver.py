"""A fake OpenTelemetry collector that accepts OTLP over HTTP and keeps spans in memory, grouped by trace."""

import threading
from collections import defaultdict
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import TracebackType
from typing import Self

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest


@dataclass(frozen=True, slots=True)
class Span:
    """A span that a service has exported."""

    service: str
    name: str
    start_ns: int
    end_ns: int
    attributes: dict[str, str | int]


class TraceReceiver:
    """A fake collector. `traces` holds the received spans by hexadecimal trace ID."""

    def __init__(self) -> None:
        self.traces: defaultdict[str, list[Span]] = defaultdict(list)
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["content-length"]))
                receiver.store_spans(ExportTraceServiceRequest.FromString(body))
                self.send_response(200 if self.path == "/v1/traces" else 404)
                self.send_header("content-length", "0")
                self.end_headers()

            def log_message(self, format: str, *_: object) -> None:
                """Suppress the request log."""

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._thread = threading.Thread(target=self._server.serve_forever, name="traces")
        self.url = f"http://127.0.0.1:{self._server.server_port}"

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()

    def store_spans(self, request: ExportTraceServiceRequest) -> None:
        """Store the spans of an export request."""
        for resource in request.resource_spans:
            about = {attribute.key: attribute.value.string_value for attribute in resource.resource.attributes}
            for span in (span for scope in resource.scope_spans for span in scope.spans):
                attributes = {
                    attribute.key: attribute.value.string_value or attribute.value.int_value
                    for attribute in span.attributes
                }
                self.traces[span.trace_id.hex()].append(
                    Span(
                        about["service.name"], span.name, span.start_time_unix_nano, span.end_time_unix_nano, attributes
                    )
                )
