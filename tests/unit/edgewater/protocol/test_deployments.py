"""The compatibility and the limits of the messages between devices and the controller."""

import msgspec
import pytest

from edgewater.errors import DecodeError
from edgewater.protocol import deployments
from edgewater.protocol.deployments import Chunk, Counters, DeploymentReport, DesiredDeployment, DesiredState, Report
from edgewater.protocol.releases import Platform


def test_signed_bytes_are_fixed() -> None:
    assert deployments.bytes_to_sign("d", b"n", b"s") == b"edgewater desired state 1\0\x93\xa1d\xc4\x01n\xc4\x01s"


def test_report_of_a_later_agent_is_read_without_its_new_fields() -> None:
    entry = {"name": "boiler", "revision": 4, "state": "dreaming", "later": 1}
    data = msgspec.msgpack.encode(
        {"type": "report", "nonce": bytes(16), "platform": {"gpu": 1}, "deployments": [entry]}
    )
    expected = DeploymentReport("boiler", 4, "dreaming")
    assert deployments.decode_from_device(data) == Report(bytes(16), Platform(), deployments=(expected,))
    assert expected.verdict == ""


def test_largest_report_and_chunk_fit_into_a_message() -> None:
    text, number = "\U0001f525" * deployments.TEXT_CHARACTERS_MAX, 1 << 62
    counters = Counters(number, number, number, 1.5)
    entry = DeploymentReport(
        "n" * 64, number, "s" * 64, number, number, "v" * 64, text, 3, counters, counters, 1, 1, text
    )
    report = Report(bytes(16), Platform(), "i" * 64, (entry,) * deployments.DEPLOYMENTS_MAX, "c" * 16_384, text)
    assert deployments.decode_from_device(deployments.encode(report)) == report
    chunk = Chunk("0" * 64, number, bytes(deployments.CHUNK_BYTES_MAX))
    assert deployments.decode_from_controller(deployments.encode(chunk)) == chunk


@pytest.mark.parametrize("names", [("a", "a"), ("..",), ("a/b",)])
def test_state_with_an_unsafe_or_repeated_name_is_refused(names: tuple[str, ...]) -> None:
    state = DesiredState("1", tuple(DesiredDeployment(name, 1, None) for name in names))
    with pytest.raises(DecodeError):
        deployments.decode_state(deployments.encode(state))


def test_oversized_message_is_not_decoded() -> None:
    data = msgspec.msgpack.encode({"type": "ask", "padding": bytes(deployments.MESSAGE_BYTES_MAX)})
    with pytest.raises(DecodeError, match="at most 102400 are allowed"):
        deployments.decode_from_controller(data)
