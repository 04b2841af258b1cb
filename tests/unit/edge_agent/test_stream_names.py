"""Warnings about streams that no function of a device writes."""

import pytest

from edge_agent.functions.api import FunctionDeclaration
from edge_agent.stream_names import StreamNameChecker

BOILER = ("boiler", FunctionDeclaration(interval_s=1))
TOO_HOT = ("too_hot", FunctionDeclaration("alarms", reads="readings"))


def test_priority_of_an_unknown_stream_is_reported_once_until_a_function_writes_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    names = StreamNameChecker("pump", ["alarm", "alarms", "readings_text"])
    for functions in ([BOILER, TOO_HOT], [TOO_HOT, BOILER]):
        assert [(entry["name"], entry["nearest"]) for entry in names.check(functions)] == [("alarm", "alarms")]
    assert caplog.text.count("[agent] stream_priorities on pump names the stream 'alarm'") == 1
    assert names.check([BOILER, TOO_HOT, ("siren", FunctionDeclaration("alarm", interval_s=1))]) == []


def test_function_that_reads_an_unknown_stream_is_reported() -> None:
    (warning,) = StreamNameChecker("pump", []).check(
        [BOILER, ("too_hot", FunctionDeclaration("alarms", reads="reading"))]
    )
    assert (warning["setting"], warning["nearest"]) == ("function too_hot on pump", "readings")


def test_result_does_not_change_while_a_function_loads() -> None:
    names = StreamNameChecker("pump", ["alarms"])
    assert names.check([BOILER, ("", None)]) is None
    assert names.check([BOILER, TOO_HOT]) == []
    assert names.check([BOILER, ("", None)]) == []
