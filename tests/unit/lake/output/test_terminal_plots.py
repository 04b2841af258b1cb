"""Tests of the block-character charts."""

from lake.output.terminal_plots import render_column_chart


def test_ramp_rises_from_left_to_right_with_labels() -> None:
    lines = render_column_chart([0, 1, 2, 3, 4, 5, 6, 7], height=2, unit=" %")
    assert lines == ["7 % |    ▁▃▆█", "0 % |▁▂▅▇████"]


def test_labels_of_a_meter_differ() -> None:
    lines = render_column_chart([2_500_000.1, 2_500_000.4], height=2)
    assert [line.split()[0] for line in lines] == ["2500000.4", "2500000"]


def test_many_values_are_averaged_to_fit_the_width() -> None:
    lines = render_column_chart(list(range(1000)), width=40, height=3)
    assert all(len(line.partition("|")[2]) == 40 for line in lines)


def test_chart_handles_no_finite_values_and_constant_values() -> None:
    assert render_column_chart([]) == render_column_chart([float("nan"), float("inf")]) == ["(no values)"]
    assert render_column_chart([3.0, 3.0], height=1) == ["3 |▁▁"]
