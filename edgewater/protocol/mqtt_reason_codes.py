"""Advice for the operator about an MQTT broker's reason codes.

The codes are those of MQTT 5.0, section 2.4. The CONNACK return codes of MQTT 3.1.1 (1 to 5) arrive here already
translated to reason codes. MQTT 3.1.1 has no other reason codes, so its brokers reject messages silently.
"""

from __future__ import annotations

_ADVICE = {
    0x84: "the broker does not speak this MQTT version; set mqtt_version to the other one (3.1.1 or 5)",
    0x85: "the broker rejects this client id; allow it in the broker's configuration",
    0x86: "check user and password in the URL; where machines have certificates, join with the line that `edgewater "
    "enroll` prints there",
    0x87: "allow this user edgewater/# in the broker's acl_file, or give the URL another user",
    0x88: "the broker is not available; trying again",
    0x89: "the broker is busy (connections or memory at their limit); raise the limit or add a broker",
    0x8A: "the broker has banned this client; lift the ban on the broker",
    0x8E: "another client has connected under the same id; run it once only, or give it another name",
    0x93: "more messages are in flight than the broker allows; raise its max_inflight_messages",
    0x95: "a message is larger than the broker allows; raise its max_packet_size to that of `edgewater mqtt config`",
    0x97: "a limit of the broker is reached (messages, bytes or connections); raise it or add a broker",
    0x9B: "the broker offers no QoS 1, and Edgewater needs it; use another broker",
    0x9D: "the broker redirects its clients to another server; use that address",
    0x9F: "the broker limits the rate of connections; raise that limit or add a broker",
}


def advice_for_reason_code(code: int) -> str:
    """Return what to do about reason `code` (0 to 255)."""
    return _ADVICE.get(code, "see the broker's log")


def advice_on_connect(code: int) -> str:
    """Return the advice for a refused connection, where "not authorized" is about credentials and not topics."""
    return advice_for_reason_code(0x86 if code == 0x87 else code)


def explain_close_before_connack(version: str) -> str:
    """Return the likely cause when a broker closes the connection without answering CONNECT."""
    if version == "5":
        return "closed before it answered; if it speaks MQTT 3.1.1 only, set mqtt_version to 3.1.1"
    return "closed before it answered; check that it speaks MQTT 3.1.1 on this port (with TLS: mqtts://)"
