"""Decode with a schema registry in a thread, for the sources that share the service's main loop.

To those sources a registry is one more decoder: they hold their messages while it works, or while it fails.
"""

import functools
import time
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor

import msgspec

from edgewater.errors import DecodeError
from stream_jobs.ingest.mappings.formats.registry_parser import RegistryParser
from stream_jobs.kafka.schema_registry import HEADER_BYTES, RegistryError, RegistrySettings, SchemaRegistry

from .child import Result
from .names import split_registry_decoder
from .process import DecoderLoadError

RETRY_S = 2.0


class RegistryDecoder:
    """Decodes the batches of one format and one registry, in order."""

    def __init__(self, payload_format: str, settings: RegistrySettings) -> None:
        self._parser = RegistryParser(payload_format, SchemaRegistry(settings))
        self._thread = ThreadPoolExecutor(1, "schema-registry")
        self._problem: str | None = None
        self._waiting_headers: list[bytes] = []
        self._retry: Future[None] | None = None
        self._retry_at_s = 0.0

    def submit(self, payloads: Sequence[bytes]) -> Future[list[Result]]:
        """The future fails with DecoderLoadError if the registry does."""
        return self._thread.submit(self._decode, payloads)

    def check(self) -> str | None:
        """Return why the last schemas could not be fetched, without waiting. Regular calls try them again."""
        is_idle = self._retry is None or self._retry.done()
        if self._problem and is_idle and time.monotonic() >= self._retry_at_s:
            self._retry = self._thread.submit(self._fetch, self._waiting_headers)
        return self._problem

    def _fetch(self, payloads: Sequence[bytes]) -> None:
        try:
            self._parser.fetch_schemas(payloads)
        except RegistryError as error:
            self._waiting_headers = [*{payload[:HEADER_BYTES] for payload in payloads}]
            self._retry_at_s = time.monotonic() + RETRY_S
            self._problem = f"schema cannot be fetched: {error}"
        else:
            self._problem = None

    def _decode(self, payloads: Sequence[bytes]) -> list[Result]:
        self._fetch(payloads)
        if self._problem:
            raise DecoderLoadError(f"the mapping's {self._problem}")

        results: list[Result] = []
        for payload in payloads:
            try:
                results.append(msgspec.msgpack.encode(self._parser.parse(payload)))
            except DecodeError as error:
                results.append(str(error))
        return results


@functools.cache
def get_registry_decoder(decoder: str) -> RegistryDecoder:
    return RegistryDecoder(*split_registry_decoder(decoder))
