"""Test the demo's progress display."""

import io

import pytest

from edgewater_server.operations.demo.display import DemoDisplay, DemoProgress


def test_display_without_a_terminal_prints_occasional_plain_lines() -> None:
    out = io.StringIO()
    display = DemoDisplay(out)
    for n in range(50):
        display.show(DemoProgress(n, n, n, n, 0.5, 1.5))
    display.show(DemoProgress(60, 60, 60, 60, None, None, "done"), final=True)
    lines = out.getvalue().splitlines()
    assert len(lines) == 2
    assert "\x1b" not in out.getvalue()
    assert "accepted 60" in lines[1]
    assert lines[1].endswith("done")


class _Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_display_on_a_terminal_redraws_in_place_and_respects_no_color(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("NO_COLOR", "1")
    out = _Terminal()
    display = DemoDisplay(out)
    display.show(DemoProgress(10, 10, 5, 5, 0.5, 1.5))
    display.show(DemoProgress(20, 20, 15, 10, 0.5, 1.5))
    text = out.getvalue()
    assert "\x1b[6A" in text
    assert "\x1b[32m" not in text
