"""Tests of the block-character charts."""

from __future__ import annotations

from lake.query.terminal_plots import chart_lines


def test_ramp_rises_from_left_to_right_with_labels() -> None:
    lines = chart_lines([0, 1, 2, 3, 4, 5, 6, 7], height=2, unit=" %")
    assert lines == ["7 % |    ▁▃▆█", "0 % |▁▂▅▇████"]


def test_many_values_are_averaged_to_fit_the_width() -> None:
    lines = chart_lines(list(range(1000)), width=40, height=3)
    assert all(len(line.partition("|")[2]) == 40 for line in lines)


def test_chart_handles_no_finite_values_and_constant_values() -> None:
    assert chart_lines([]) == chart_lines([float("nan"), float("inf")]) == ["(no values)"]
    assert chart_lines([3.0, 3.0], height=1) == ["3 |▁▁"]
