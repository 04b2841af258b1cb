# /// script
# dependencies = ["numpy"]
# [tool.edgewater]
# config = { rms_limit = 2.0 }
# ///
"""Send the spectrum of a motor's vibration every ten seconds, and the waveform only while the vibration is strong.

Install and run it:  pip install numpy
                     edgewater up examples/vibration.py
"""

from __future__ import annotations

import numpy as np

from edgewater import config, every

SAMPLES_PER_S = 2000


def read_samples() -> np.ndarray:
    """Simulate one second from an accelerometer: a shaft at 25 Hz, a worn bearing at 160 Hz, and noise."""
    angles = 2 * np.pi * np.arange(SAMPLES_PER_S) / SAMPLES_PER_S
    noise = np.random.default_rng().normal(0, 0.1, SAMPLES_PER_S)
    return np.sin(25 * angles) + 0.4 * np.sin(160 * angles) + noise


@every(10, stream="vibration", timeout=5)
def vibration() -> dict[str, object]:
    """Return one row. The samples cover one second, so position n of the spectrum is the amplitude at n Hz."""
    samples = read_samples()
    samples = samples - samples.mean()
    window = np.hanning(len(samples))
    spectrum = 2 * np.abs(np.fft.rfft(samples * window)) / window.sum()
    rms = np.sqrt(np.mean(samples**2))
    return {
        "rms": rms,
        "spectrum": spectrum.astype(np.float32),
        "wave": samples.astype(np.float32) if rms > config["rms_limit"] else None,
    }
