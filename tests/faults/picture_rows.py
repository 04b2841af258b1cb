"""Device functions with the rows of `known_rows.py`, and with random pictures and waveforms in the stream `events`.

Each event has the digests of its values, taken before Edgewater gets them (see tests/support/faults/chaos_pictures.py).
"""

import hashlib
import itertools
import random
import uuid
from array import array

from edgewater import every
from tests.faults import known_rows

_RUN = uuid.uuid4().hex
_numbers = itertools.count()


@every(0.1)
def known_readings() -> list[tuple[str, float]]:
    return known_rows.known_readings()


@every(0.5, stream="events")
def events() -> dict[str, object]:
    """Return a picture and a waveform. Every tenth row is near the size limit."""
    number = next(_numbers)
    generator = random.Random(number)
    photo = random.randbytes(400_000 if number % 10 == 0 else generator.randrange(20_000, 100_000))
    wave = array("f", [random.gauss(0, 1) for _ in range(generator.randrange(1000, 8192))])
    return {
        "run": _RUN,
        "number": number,
        "photo": photo,
        "wave": wave,
        "photo_digest": hashlib.sha256(photo).hexdigest(),
        "wave_digest": hashlib.sha256(wave).hexdigest(),
    }
