"""Deliver messages by mail, chat service, HTTP, MQTT or Kafka, or to a file or a Python function.

Guarantees: each message carries an id that the receiver can use to drop duplicates. Redirects are never followed.

Limits: network operations time out after TIMEOUT_S. A Python function must enforce its own timeout.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import hashlib
import hmac
import json
import logging
import re
import smtplib
import ssl
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from email.message import EmailMessage
from email.utils import format_datetime
from pathlib import Path
from typing import Any

from edgewater.errors import EdgewaterError, RejectError, StopError
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.system.listen_addresses import is_loopback

from .config import AlarmConfig
from .config_types import Receiver, fill_template, resolve_secret
from .outbox import Notification

__all__ = ["SENT", "RetryLaterError", "deliver", "describe_delivery_error", "format_topic"]

TIMEOUT_S = 10.0
SENT = "sent"
_PERMANENT_FAILURE_STATUSES = (400, 413, 422)
_CHAT_MARKUP = re.compile(r"[@<]|\](?=\()")
"""Characters that start mentions and links in chat services, even in plain text. A zero-width space disarms them."""
_UNSAFE_IN_TOPIC = re.compile(r"[/+#\x00-\x1f]")


class RetryLaterError(StopError):
    """An HTTP server returned an error that is worth retrying. `after_s` is its Retry-After value, or 0."""

    def __init__(self, status: int, retry_after: str) -> None:
        super().__init__(f"HTTP status {status}")
        self.after_s = float(retry_after) if retry_after.isdecimal() else 0.0


def describe_delivery_error(error: BaseException) -> str:
    """Return why a delivery failed. Libraries' messages are left out, because they may contain a secret URL."""
    if isinstance(error, urllib.error.URLError) and isinstance(error.reason, OSError):
        return describe_delivery_error(error.reason)
    if isinstance(error, (EdgewaterError, smtplib.SMTPException)):
        return str(error)
    if isinstance(error, TimeoutError):
        return "the request timed out"
    return getattr(error, "strerror", None) or f"connection failed ({type(error).__name__})"


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, *_: Any) -> None:
        """Ignore the redirect, so that messages go only to the configured address."""


_opener = urllib.request.build_opener(_NoRedirects)


def deliver(rules: AlarmConfig, receiver: Receiver, messages: Sequence[Notification]) -> Iterator[str]:
    """Send `messages` in order, and yield the outcome of each as soon as it is known.

    Mail, chat and Python receivers get all messages at once. After any exception, the messages without an outcome must
    be sent again.
    """
    if not messages:
        return
    if receiver.is_person or receiver.kind == "python":
        if receiver.kind == "python":
            _call_function(rules, receiver, [_build_document(receiver, message) for message in messages])
        else:
            text = "\n".join(message.fields["text"] for message in messages)
            if receiver.kind == "mail":
                _send_mail(rules.mail, receiver, messages, text)
            else:
                _send_chat(receiver, text)
        yield from [SENT] * len(messages)
    else:
        yield from _SINGLE_MESSAGE_SENDERS[receiver.kind](receiver, messages)


def _build_document(receiver: Receiver, message: Notification) -> Any:
    fields = {"id": message.id, "time": message.made_at.isoformat(), **message.fields}
    if receiver.json is not None:
        return _fill_json_template(receiver.json, fields)
    return fields if message.document is None else message.document


def _fill_json_template(value: Any, fields: Mapping[str, str]) -> Any:
    if isinstance(value, Mapping):
        return {key: _fill_json_template(item, fields) for key, item in value.items()}
    if isinstance(value, list):
        return [_fill_json_template(item, fields) for item in value]
    return fill_template(value, fields, str) if isinstance(value, str) else value


def _build_payload(receiver: Receiver, message: Notification) -> bytes:
    """Return the message as JSON, or the receiver's `text` or `over` value if it has those."""
    if receiver.text or receiver.over:
        return (receiver.text if message.fields["event"] in ("raised", "try") else receiver.over).encode()
    return json.dumps(_build_document(receiver, message), default=str, ensure_ascii=False).encode()


def format_topic(pattern: str, fields: Mapping[str, str]) -> str:
    """Fill the fields into a topic pattern, replacing their separators, wildcards and control characters."""
    return fill_template(pattern, fields, lambda text: _UNSAFE_IN_TOPIC.sub("-", text))


# Receivers that get one message at a time


def _append_to_files(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[str]:
    for message in messages:
        for path in receiver.places:
            with Path(path).open("ab") as file:
                file.write(_build_payload(receiver, message) + b"\n")
        yield SENT


def _post_webhooks(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[str]:
    """POST each message as specified by Standard Webhooks 1.0."""
    for message in messages:
        try:
            for url in receiver.places:
                _post_webhook(
                    resolve_secret(url), message.id, _build_payload(receiver, message), resolve_secret(receiver.secret)
                )
            yield SENT
        except RejectError as error:
            yield str(error)


def _post_webhook(url: str, identifier: str, content: bytes, key: str) -> None:
    at = str(int(time.time()))
    headers = {"Content-Type": "application/json", "webhook-id": identifier, "webhook-timestamp": at}
    if key:
        raw = base64.b64decode(key.removeprefix("whsec_") + "==") if key.startswith("whsec_") else key.encode()
        signed = hmac.digest(raw, f"{identifier}.{at}.".encode() + content, hashlib.sha256)
        headers["webhook-signature"] = f"v1,{base64.b64encode(signed).decode()}"
    if not url.startswith(("http://", "https://")):
        raise StopError("the address is not an http:// or https:// URL")
    request = urllib.request.Request(url, content, headers)  # noqa: S310 - the scheme is checked above
    try:
        with _opener.open(request, timeout=TIMEOUT_S):
            return
    except urllib.error.HTTPError as error:
        error.close()
        if error.code in _PERMANENT_FAILURE_STATUSES:
            raise RejectError(f"refused with {error.code}") from None
        raise RetryLaterError(error.code, error.headers.get("Retry-After", "")) from None


def _publish_to_mqtt(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[str]:
    from stream_jobs.mqtt_client.one_shot import OneShotMqttClient

    address = parse_mqtt_url(resolve_secret(receiver.server))
    client = OneShotMqttClient("edgewater-alarms", ssl.create_default_context() if address.tls else None, TIMEOUT_S)
    if address.user is not None:
        client.username_pw_set(address.user, address.password)
    client.connect(address.host, address.port)
    client.loop_start()
    try:
        for message in messages:
            for pattern in receiver.places:
                topic = message.topic or format_topic(pattern, message.fields)
                # States are retained for later subscribers. Events are not.
                sent = client.publish(
                    topic, _build_payload(receiver, message), qos=1, retain=bool(receiver.over or message.topic)
                )
                with contextlib.suppress(RuntimeError, ValueError):  # A lost connection is reported below.
                    sent.wait_for_publish(TIMEOUT_S)
                if not sent.is_published():
                    raise StopError("the broker did not acknowledge the message")
            yield SENT
    finally:
        client.disconnect()
        client.loop_stop()


def _produce_to_kafka(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[str]:
    from stream_jobs.kafka_client.kafka_python import KafkaProducer, create_client, translating_errors

    server = resolve_secret(receiver.server)
    wait_ms = int(TIMEOUT_S * 1000)
    producer = create_client(
        KafkaProducer,
        bootstrap_servers=server,
        acks="all",
        max_block_ms=wait_ms,
        request_timeout_ms=wait_ms,
        delivery_timeout_ms=wait_ms + 1,
    )
    try:
        for message in messages:
            key = message.fields["device"].encode()
            headers = [("id", message.id.encode())]
            for pattern in receiver.places:
                topic = format_topic(pattern, message.fields)
                with translating_errors(f"writing to topic {topic}, which has to exist"):
                    producer.send(topic, _build_payload(receiver, message), key, headers).get(TIMEOUT_S)
            yield SENT
    finally:
        producer.close(timeout=1)


_SINGLE_MESSAGE_SENDERS = {
    "file": _append_to_files,
    "http": _post_webhooks,
    "mqtt": _publish_to_mqtt,
    "kafka": _produce_to_kafka,
}


# Receivers that get several messages at once


def _call_function(rules: AlarmConfig, receiver: Receiver, documents: list[dict[str, Any]]) -> None:
    try:
        rules.functions[receiver.name](documents)
    except Exception as error:
        raise StopError(f"{receiver.places[0]}: {type(error).__name__}: {error}") from error


def _send_mail(settings: Mapping[str, str], receiver: Receiver, messages: Sequence[Notification], text: str) -> None:
    mail = EmailMessage()
    mail["From"] = settings["from"]
    mail["To"] = ", ".join(receiver.places)
    first = " ".join(messages[0].fields["text"].split())
    mail["Date"] = format_datetime(messages[-1].made_at)
    mail["Subject"] = first if len(messages) == 1 else f"{len(messages)} alarms: {first}"
    mail["Message-ID"] = f"<{messages[0].id}-{len(messages)}@edgewater>"
    mail.set_content(text)
    host, _, port = settings["server"].partition(":")
    # Verify the server's certificate before sending it a password. Without a password, unverified encryption is better
    # than none.
    context = ssl.create_default_context() if "user" in settings and not is_loopback(host) else None
    connect: Any = functools.partial(smtplib.SMTP_SSL, context=context) if port == "465" else smtplib.SMTP
    with connect(host, int(port or 587), timeout=TIMEOUT_S) as server:
        server.ehlo()
        if port != "465" and (context is not None or server.has_extn("starttls")):
            server.starttls(context=context)
        if "user" in settings:
            server.login(settings["user"], resolve_secret(settings.get("password", "")))
        server.send_message(mail)


def _send_chat(receiver: Receiver, text: str) -> None:
    try:
        import apprise  # an optional dependency
    except ModuleNotFoundError:
        raise StopError("chat services need apprise; install it: pip install 'edgewater[chat]'") from None
    logging.getLogger("apprise").disabled = True  # It would log the URLs, which contain secrets.
    service = apprise.Apprise(asset=apprise.AppriseAsset(http_redirects=False))
    for url in receiver.places:
        if not service.add(resolve_secret(url)):
            raise StopError("apprise does not support this URL")
    if not service.notify(body=_CHAT_MARKUP.sub("\\g<0>\u200b", text), body_format=apprise.NotifyFormat.TEXT):
        raise StopError("the chat service did not accept the message")
