"""The ASGI app that answers webhooks and InfluxDB's clients.

    GET  /ping, /health, /ready   succeed while the log can be reached, except on a standby; they need no token
    GET or POST /query            answers what clients of InfluxDB 1 ask before they write
    POST /PATH, GET /PATH?VALUES  a message with the topic PATH, for the mapping that the token selects

Whatever may succeed later gets 503, because Telegraf's outputs for InfluxDB drop a batch after most statuses of 4xx.

Guarantees: the answer is 204, or 400 with "partial write", only once the log has the rows. The token is checked before
the body is read. Neither the query string nor the path of a request without a valid token is recorded anywhere.

Limits: a body may pause for BODY_PAUSE_S, and take BODY_TIMEOUT_S in all. A path has at most PATH_CHARACTERS_MAX.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable
from collections.abc import Mapping as Map
from typing import Any, NamedTuple
from urllib.parse import parse_qsl

from edgewater.errors import quote_value
from stream_jobs.ingest.mappings.decoders.batches import find_decoder_problem
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.formats.line_protocol import PRECISIONS_NS
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.source import Role

from .access import HttpAccess
from .bodies import RequestBody
from .counters import RequestCounters
from .handshakes import PROBE_ROUTES, VERSION, DatabaseCatalog, answer_probe
from .query_values import encode_query_values
from .refusals import RefusedRequestError
from .writes import Write, WriteQueue

BODY_PAUSE_S = 15.0
BODY_TIMEOUT_S = 300.0
PATH_CHARACTERS_MAX = 500
"""A dead letter keeps a topic of this length."""
RETRY_AFTER_S = 5
_LOG_CHECK_INTERVAL_S = 0.25
_QUERY_BYTES_MAX = 4096
_WRITE_ROUTES = ("write", "api/v2/write", "api/v3/write_lp")
_PRESETS_WITHOUT_RETRIES = ("chirpstack", "things-network")
"""Their senders drop a message after any error. So it is admitted even while the log is down, and waits in memory."""
_PRECISION_ALIASES = {"auto": "", "nanosecond": "ns", "microsecond": "us", "millisecond": "ms", "second": "s"}
"""The names that InfluxDB 3 has."""
_ERROR_CODES = {401: "unauthorized", 403: "forbidden", 404: "not found", 413: "request too large", 503: "unavailable"}
_STATUS_HEADERS = {
    401: (b"www-authenticate", b'Basic realm="Edgewater"'),
    405: (b"allow", b"POST, PUT"),
    503: (b"retry-after", b"%d" % RETRY_AFTER_S),
}

Receive = Callable[[], Awaitable[Map[str, Any]]]


class Response(NamedTuple):
    status: int
    body: bytes = b""
    closes_connection: bool = False

    @classmethod
    def for_document(cls, document: Map[str, Any] | None) -> Response:
        if document is None:
            return cls(204)
        return cls(200, json.dumps(document).encode())

    @classmethod
    def for_error(cls, status: int, message: str) -> Response:
        """InfluxDB 1's clients read `error`, and those of InfluxDB 2 `code` and `message`."""
        document = {"code": _ERROR_CODES.get(status, "invalid"), "message": message, "error": message}
        return cls(status, json.dumps(document).encode())

    def list_headers(self) -> list[tuple[bytes, bytes]]:
        # Clients take a ping without a version for a failure.
        headers = [(b"x-influxdb-version", VERSION.encode())]
        if self.body:
            headers += [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(self.body))]
        if self.status in _STATUS_HEADERS:
            headers.append(_STATUS_HEADERS[self.status])
        return headers


class HttpApp:
    """Answers the requests for all HTTP mappings of a process. It runs in the HTTP thread."""

    def __init__(
        self, settings: MappingSettings, access: HttpAccess, writes: WriteQueue, counters: RequestCounters
    ) -> None:
        self._settings = settings
        self._access = access
        self._writes = writes
        self._counters = counters
        self._databases = DatabaseCatalog()
        self.roles: Map[str, Role] = {}
        """The role of each HTTP mapping. The main loop replaces the table as a whole."""

    async def respond(
        self, scope: Map[str, Any], receive: Receive, disconnect: asyncio.Future[None], *, is_overloaded: bool
    ) -> Response | None:
        """Return the response, or None if the client has disconnected, which also completes `disconnect`."""
        client = (scope.get("client") or [""])[0]
        topic = scope["path"].removeprefix("/")
        headers = {name: value.decode("latin-1") for name, value in scope["headers"]}
        parameters = dict(parse_qsl(scope["query_string"].decode("latin-1")))
        mapping = None
        try:
            if is_overloaded:
                raise RefusedRequestError(503, "there are too many connections; send the request again")
            self._access.check_peer(client)
            if topic in PROBE_ROUTES and scope["method"] in ("GET", "HEAD"):
                self._writes.check_log()
                if Role.OWNER not in self.roles.values():
                    return _refer_to_owner()
                return Response.for_document(answer_probe(topic, parameters))

            mapping = self._access.find_mapping(headers.get(b"authorization", ""), parameters)
            if topic == "query" and mapping.format == "influx":
                form = await self._read_body(mapping, headers, receive, _QUERY_BYTES_MAX)
                parameters = dict(parse_qsl(form.decode("latin-1"))) | parameters
                return Response.for_document(self._databases.answer_query(mapping.name, parameters))

            query = self._encode_query(mapping, topic, scope["query_string"])
            _check_route(mapping, scope["method"], topic, has_query_values=bool(query))
            precision = _parse_precision(parameters) if mapping.format == "influx" else ""
            body = await self._read_body(mapping, headers, receive, self._settings.http_body_bytes_max)
            if mapping.preset not in _PRESETS_WITHOUT_RETRIES:
                self._writes.check_log()
                _check_decoder(mapping)
            if not self._may_write(mapping):
                return _refer_to_owner()
            is_telegraf = headers.get(b"user-agent", "").startswith("Telegraf")
            write = self._writes.admit(
                mapping.name, topic, precision, body, query, mapping, is_from_telegraf=is_telegraf
            )
            await self._wait_until_durable(write, disconnect)
        except RefusedRequestError as error:
            self._counters.record_refusal(mapping.name if mapping else "", client, error)
            return Response.for_error(error.status, str(error))
        except ConnectionAbortedError:
            return None

        response = _report_result(write, mapping)
        self._writes.mark_answered(write, response.status)
        if write.has_succeeded:
            self._counters.record_success(mapping.name)
        else:
            self._counters.record_rejection(mapping.name, client, _summarize_rejection(write, mapping))
        return response

    def record_invalid_request(self, client: str, error: RefusedRequestError) -> None:
        """Count a request that the parser has refused. It belongs to no mapping."""
        self._counters.record_refusal("", client, error)

    def _may_write(self, mapping: Mapping) -> bool:
        # A request that began before its mapping was renamed or removed follows the port's other mappings.
        roles = self.roles
        role = roles.get(mapping.name) or next(iter(roles.values()), Role.OWNER)
        return role is Role.OWNER or (role is Role.UNDECIDED and mapping.preset in _PRESETS_WITHOUT_RETRIES)

    def _encode_query(self, mapping: Mapping, topic: str, query_string: bytes) -> bytes:
        if not query_string or topic in _WRITE_ROUTES:
            return b""
        return encode_query_values(query_string, mapping, self._access.get_tokens(mapping))

    async def _read_body(self, mapping: Mapping, headers: Map[bytes, str], receive: Receive, bytes_max: int) -> bytes:
        """Return the unpacked body. Raise ConnectionAbortedError if the client disconnects."""
        body = RequestBody(headers.get(b"content-encoding", ""), int(headers.get(b"content-length", 0)), bytes_max)
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + BODY_TIMEOUT_S
        reserved = 0

        try:
            while True:
                async with asyncio.timeout_at(min(deadline_s, loop.time() + BODY_PAUSE_S)):
                    event = await receive()
                if event["type"] == "http.disconnect":
                    raise ConnectionAbortedError

                body.add(event["body"])
                growth = len(body) - reserved
                reserved = len(body)
                self._writes.reserve(mapping.name, growth)
                if not event["more_body"]:
                    return body.finish()
        except TimeoutError:
            message = f"the body paused for {BODY_PAUSE_S:g} s, or took more than {BODY_TIMEOUT_S:g} s; send it again"
            raise RefusedRequestError(503, message) from None
        finally:
            self._writes.release(mapping.name, reserved)

    async def _wait_until_durable(self, write: Write, disconnect: asyncio.Future[None]) -> None:
        """Raise ConnectionAbortedError if the client gives up, because it will then retry the write."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + self._settings.delivery_timeout_s
        events = (write.durable, disconnect)
        while True:
            await asyncio.wait(events, timeout=_LOG_CHECK_INTERVAL_S, return_when=asyncio.FIRST_COMPLETED)
            if disconnect.done():
                raise ConnectionAbortedError
            if write.durable.done():
                return
            self._writes.check_log()
            if write.version is not None:
                _check_decoder(write.version)
            if loop.time() > deadline_s:
                raise RefusedRequestError(503, "the rows are not durable yet; send the request again")


def _check_decoder(mapping: Mapping) -> None:
    if find_decoder_problem(mapping.decoders):  # The status has the reason, which may quote the user's code.
        raise RefusedRequestError(503, "the mapping's decoder or schema cannot be loaded; send the request again")


def _refer_to_owner() -> Response:
    """Return a standby's answer, which is not counted as a refusal. The next connection may reach the owner."""
    response = Response.for_error(503, "this service is a standby; send the request again, to the mapping's owner")
    return response._replace(closes_connection=True)


def _check_route(mapping: Mapping, method: str, topic: str, *, has_query_values: bool) -> None:
    if method not in ("POST", "PUT") and not (method == "GET" and has_query_values):
        raise RefusedRequestError(405, "send the message with POST")
    if len(topic) > PATH_CHARACTERS_MAX:
        raise RefusedRequestError(414, f"the path has {len(topic)} characters; use at most {PATH_CHARACTERS_MAX}")
    if topic in _WRITE_ROUTES and mapping.format != "influx":
        raise RefusedRequestError(403, f'/{topic} takes line protocol; give this mapping format = "influx"')
    if topic.startswith(("api/v2/", "api/v3/")) and topic not in _WRITE_ROUTES and mapping.format == "influx":
        raise RefusedRequestError(404, "of InfluxDB's API, this port has only the routes for writing")
    if mapping.rule_for(topic) is None and not mapping.ignores(topic):
        preset = f", and its preset {mapping.preset} reads only its system's topics" if mapping.preset else ""
        raise RefusedRequestError(
            404, f"the path {quote_value(topic)} does not match; this mapping's topic is {mapping.topic}{preset}"
        )


def _parse_precision(parameters: Map[str, str]) -> str:
    precision = parameters.get("precision", "")
    precision = _PRECISION_ALIASES.get(precision, precision)
    if precision and precision not in PRECISIONS_NS:
        raise RefusedRequestError(400, f"precision is {quote_value(precision)}; use ns, us, ms, s, m or h")
    return precision


def _report_result(write: Write, mapping: Mapping) -> Response:
    if not write.rejected:
        return Response(204)
    if write.is_retry and write.is_from_telegraf:
        # Its `outputs.http` repeats a batch until that succeeds, so one bad line would hold back all later points.
        return Response(204)

    reasons = "; ".join(write.reasons)
    if mapping.format == "influx":
        # Telegraf looks for these words, and then does not send the batch again.
        return Response.for_error(400, f"partial write: {reasons}; dropped={write.rejected}")
    return Response.for_error(400, reasons)


def _summarize_rejection(write: Write, mapping: Mapping) -> str:
    """Return the reason for a 400 as the status shows it, with only the first of the bad lines."""
    if mapping.format == "influx":
        return f"partial write ({write.rejected:,} rejected, any other lines stored): {write.reasons[0]}"
    return write.reasons[0]
