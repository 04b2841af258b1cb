"""Tests for examples/vibration.py."""

import pytest

from edgewater.testing import FunctionKit
from tests.support.processes import ROOT

EXAMPLE = ROOT / "examples" / "vibration.py"


def test_spectrum_has_the_amplitudes_of_shaft_and_bearing_and_a_calm_motor_sends_no_waveform() -> None:
    with FunctionKit(EXAMPLE) as kit:
        kit.advance(0)
        (row,) = kit.rows("vibration")
    spectrum = row["spectrum"]
    assert (spectrum.typecode, len(spectrum)) == ("f", 1001)
    # The tolerance is more than ten standard deviations of the simulated noise.
    assert [spectrum[hertz] for hertz in (25, 100, 160)] == pytest.approx([1, 0, 0.4], abs=0.05)
    assert row.get("wave") is None


def test_waveform_is_sent_above_the_limit() -> None:
    with FunctionKit(EXAMPLE, config={"rms_limit": 0.5}) as kit:
        kit.advance(0)
        (row,) = kit.rows("vibration")
    assert len(row["wave"]) == 2000
    assert row["rms"] == pytest.approx((sum(sample**2 for sample in row["wave"]) / 2000) ** 0.5, rel=1e-5)
