"""zstd in Kafka's batches, compared with Arrow's implementation."""

import pyarrow as pa
import pytest

from edgewater.errors import DecodeError
from stream_jobs.kafka.compression import CODECS, compress_records, decompress_records

ZSTD = CODECS.index("zstd")
DATA = b"temperature 71.5\n" * 50_000
FRAME = pa.compress(DATA, "zstd", asbytes=True)


def test_zstd_frames_are_exchanged_with_another_implementation():
    assert decompress_records(ZSTD, FRAME + FRAME, 2 * len(DATA)) == DATA + DATA
    assert pa.decompress(compress_records(ZSTD, DATA), len(DATA), "zstd", asbytes=True) == DATA


def test_zstd_stops_at_the_limit_before_it_reads_the_rest():
    with pytest.raises(DecodeError, match="records decompress to more than 1000 bytes"):
        decompress_records(ZSTD, FRAME + b"not a frame", 1000)


@pytest.mark.parametrize("data", [FRAME[:-5], FRAME + b"not a frame", b"not a frame"], ids=["cut", "tail", "other"])
def test_damaged_zstd_raises_decode_error(data):
    with pytest.raises(DecodeError, match="records cannot be decompressed as zstd"):
        decompress_records(ZSTD, data, 2 * len(DATA))
