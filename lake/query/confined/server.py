"""Serve the requests of a query process, one at a time.

The main thread runs them. Another thread receives frames, watches the memory, and ends the process as soon as the
service has gone.
"""

import os
import select
import signal
import socket
import threading
from queue import SimpleQueue

import msgspec
import pyarrow as pa

from edgewater.errors import EdgewaterError, RejectError
from edgewater.protocol.decoding_types import prepare_type
from lake.query.batch_sizes import split_for_transfer
from lake.query.engine import stream_query
from lake.query.errors import QueryTooLargeError
from lake.query.limits import QueryLimits, QuerySize
from lake.query.parameters import decode_parameters
from lake.query.remote_messages import encode_error
from lake.query.syntax.sql_parser import parse_current_query, parse_sql
from lake.stores.small_files import cache_small_files

from .channel import Channel, FrameKind
from .memory_limit import OUT_OF_MEMORY_STATUS, exit_if_too_large, read_peak_bytes
from .messages import End, Query, Request, encode_rows

REUSED_PEAK_BYTES_MAX = 400_000_000
"""Caches and allocators keep much of what a query used, and the next query would lack it."""
TREE_CHARACTERS_MAX = 20_000_000
PARSER_BYTES_MAX = 200_000_000
SCHEMA_BYTES_MAX = 8_000_000
ERROR_CHARACTERS_MAX = 200_000
_OVERTIME_S = 5.0


class QueryServer:
    """The end of the channel that runs queries."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._channel = Channel(connection)
        self._payloads: SimpleQueue[bytearray] = SimpleQueue()
        self._cancel = threading.Event()
        self._is_busy = False

    def run(self) -> None:
        """Serve until the process ends. The service reports an unexpected error from its traceback."""
        threading.Thread(target=self._receive_frames, name="frames", daemon=True).start()
        parse_sql("SELECT 1")  # Loading DuckDB must not count towards the first query's time.
        self._send(FrameKind.READY)

        try:
            while True:
                end = self._answer(msgspec.msgpack.decode(self._payloads.get(), type=prepare_type(Request)))
                self._is_busy = False
                self._send(FrameKind.END, msgspec.msgpack.encode(end))
        except MemoryError:
            os._exit(OUT_OF_MEMORY_STATUS)

    def _receive_frames(self) -> None:
        try:
            while True:
                kind, payload = self._channel.receive(self._watch_memory)
                if kind is FrameKind.CANCEL:
                    self._cancel.set()
                    continue
                if kind is FrameKind.REQUEST:
                    self._cancel.clear()
                    self._is_busy = True
                self._payloads.put(payload)
        except ConnectionError:
            os._exit(0)
        except MemoryError:
            os._exit(OUT_OF_MEMORY_STATUS)

    def _watch_memory(self) -> None:
        if self._is_busy:
            exit_if_too_large()
        else:
            select.select([self._connection], [], [])  # An idle process need not wake up.

    def _answer(self, request: Request) -> End:
        limits = QueryLimits(**request.limits, cancel=self._cancel)
        if (remaining_s := limits.remaining_s) is not None:
            # The signal ends the process, even if the service is waiting for a slow client or has been killed.
            signal.setitimer(signal.ITIMER_REAL, remaining_s + _OVERTIME_S)

        end = End()
        try:
            if request.query is None:
                _check_tree_size(request.sql)
            else:
                self._send_result(request.sql, request.query, limits)
        except EdgewaterError as error:
            error.args = (str(error)[:ERROR_CHARACTERS_MAX],)
            cause = str(error.__cause__ or "")[:ERROR_CHARACTERS_MAX]
            # A small attempt has used little, and the next attempt follows at once.
            has_grown = isinstance(error, QueryTooLargeError) and limits.size != QuerySize.SMALL
            end = End(encode_error(error), cause, is_reusable=not has_grown)
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)

        if read_peak_bytes() > REUSED_PEAK_BYTES_MAX:
            end.is_reusable = False
        return end

    def _send_result(self, sql: str, query: Query, limits: QueryLimits) -> None:
        for location in query.cached_lakes:
            cache_small_files(location)
        relations = [relation.decode(self._request_names) for relation in query.relations]

        with stream_query(
            relations,
            sql,
            decode_parameters(query.parameters),
            limits,
            batch_rows=query.batch_rows,
            keep=query.keep,
            schema_only=query.schema_only,
        ) as result:
            self._send(FrameKind.ROWS, _encode_schema(result.schema))
            for batch in split_for_transfer(result):
                self._send(FrameKind.ROWS, encode_rows(result.schema, [batch]))

    def _request_names(self) -> list[str]:
        self._send(FrameKind.NAMES)
        names: list[str] = msgspec.msgpack.decode(self._payloads.get())
        return names

    def _send(self, kind: FrameKind, payload: bytes | pa.Buffer = b"") -> None:
        self._channel.send(kind, payload, exit_if_too_large)


def _encode_schema(schema: pa.Schema) -> pa.Buffer:
    encoded = encode_rows(schema, [])
    if len(encoded) > SCHEMA_BYTES_MAX:
        raise RejectError("the result has too many columns, or their names are too long; select fewer")
    return encoded


def _check_tree_size(sql: str) -> None:
    peak_before = read_peak_bytes()
    tree_json = parse_current_query(sql)

    message = "parsing the query needs more memory than allowed; simplify its nested expressions"
    # A statement that is not a SELECT has no JSON, although the parser has built its tree.
    if read_peak_bytes() - peak_before > PARSER_BYTES_MAX:
        raise QueryTooLargeError(message)
    if len(tree_json) > TREE_CHARACTERS_MAX:
        raise RejectError(message)
