"""Decode payloads with the user's decoders, in batches ahead of their messages or one by one.

A source starts a `DecoderBatch`, and handles the messages inside its `apply()` once it is done. Everything that reads
one of those payloads then gets the batch's result, so the decoder is called once and nothing waits. That is sound
because a decoder is pure. Outside a batch, as in a command or a replay, `parse_with_decoder()` waits for the process.
"""

import contextlib
import functools
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from concurrent import futures
from contextvars import ContextVar
from typing import Any

from edgewater.errors import DecodeError
from stream_jobs.ingest.mappings.formats.documents import parse_msgpack

from .child import Result
from .names import is_registry_decoder, split_decoder
from .process import DecoderLoadError, get_process
from .registries import get_registry_decoder

type DecoderInput = tuple[str, bytes]
"""A decoder's format, and a payload or a key."""

_results: ContextVar[dict[DecoderInput, Result] | None] = ContextVar("decoder_results", default=None)


def _submit(decoder: str, payloads: list[bytes]) -> futures.Future[list[Result]]:
    if is_registry_decoder(decoder):
        return get_registry_decoder(decoder).submit(payloads)
    name = split_decoder(decoder)
    return get_process(name.path).submit(name.function, payloads)


class DecoderBatch:
    """Inputs that their decoders are working on. `on_done` is called from another thread, once for each decoder."""

    def __init__(self, inputs: Iterable[DecoderInput], on_done: Callable[[], None] = lambda: None) -> None:
        self._payloads: dict[str, list[bytes]] = defaultdict(list)
        for decoder, payload in dict.fromkeys(inputs):
            self._payloads[decoder].append(payload)

        self._futures = {decoder: _submit(decoder, payloads) for decoder, payloads in self._payloads.items()}
        for future in self._futures.values():
            future.add_done_callback(lambda _future: on_done())

    @property
    def is_done(self) -> bool:
        return all(future.done() for future in self._futures.values())

    def wait(self, timeout_s: float) -> bool:
        """Return True if the batch is done within the timeout."""
        return not futures.wait(self._futures.values(), timeout_s).not_done

    def lacks_any(self, decoders: Iterable[str]) -> bool:
        """Return True if one of these decoders could not be loaded. Its messages must then wait for another batch."""
        return any(
            isinstance(self._futures[decoder].exception(), DecoderLoadError)
            for decoder in decoders
            if decoder in self._futures
        )

    @contextlib.contextmanager
    def apply(self) -> Iterator[None]:
        """Give this thread the results during the block. A decoder that could not be loaded gives errors."""
        token = _results.set(self._results)
        try:
            yield
        finally:
            _results.reset(token)

    @functools.cached_property
    def _results(self) -> dict[DecoderInput, Result]:
        results: dict[DecoderInput, Result] = {}
        for decoder, payloads in self._payloads.items():
            try:
                values = self._futures[decoder].result()
            except DecoderLoadError:
                values = ["cannot be loaded"] * len(payloads)
            results.update(zip(((decoder, payload) for payload in payloads), values, strict=True))
        return results


def parse_with_decoder(decoder: str, payload: bytes) -> Any:
    """Return the decoder's result as the values that JSON would give, or None for an empty payload.

    Raise DecodeError if the decoder fails on this payload, and DecoderLoadError if it cannot be loaded.
    """
    if not payload:
        return None

    result = (_results.get() or {}).get((decoder, payload))
    if result is None:
        (result,) = _submit(decoder, [payload]).result()
    if isinstance(result, str):
        raise DecodeError(result if is_registry_decoder(decoder) else f"decoder {split_decoder(decoder)} {result}")
    return parse_msgpack(result)


def read_decoded(decoder: str, payload: bytes) -> Any:
    """Like `parse_with_decoder()`, but raise DecodeError instead of waiting if the current batch lacks the payload."""
    if payload and (decoder, payload) not in (_results.get() or {}):
        raise DecodeError("the payload has not been given to the decoder")
    return parse_with_decoder(decoder, payload)


def find_decoder_problem(decoders: Iterable[str]) -> str | None:
    """Return why one of the decoders cannot be loaded, without waiting. Regular calls keep them loaded and current."""
    problems = [*map(_check, decoders)]
    return next(filter(None, problems), None)


def _check(decoder: str) -> str | None:
    if is_registry_decoder(decoder):
        return get_registry_decoder(decoder).check()
    name = split_decoder(decoder)
    return get_process(name.path).check(name.function)


def load_decoders(decoders: Iterable[str]) -> None:
    """Wait until the decoders are loaded. Raise DecoderLoadError if one cannot be."""
    for decoder in decoders:
        _submit(decoder, []).result()
