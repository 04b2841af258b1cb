"""What the console and `edgewater controls` show of each target, and the sentences that describe it."""

from datetime import datetime, tzinfo
from typing import NamedTuple

import msgspec

from edgewater.protocol.names import label_device
from edgewater_server.brokers.mqtt_broker.command_topics import fill_command_topic
from lake.snapshots.internal_snapshot import InternalSnapshot

from .tables import Declaration, Source, State, TargetRecord, Value, format_value, load_controls


class ControlView(msgspec.Struct, frozen=True, kw_only=True):
    """A control on one device. `kind` is "switch" or "number", and `TargetRecord` describes the other fields.

    `user` and `until` are set only if the wanted value is a person's. `topic` is where the commands go, and is
    empty for a function. `is_waiting` is true until the wanted value is confirmed, also once that is a problem.
    """

    control: str
    device: str
    kind: str
    range: tuple[float, float] | None
    users: tuple[str, ...]
    has_default: bool
    has_pattern: bool = False
    revision: int
    state: State
    detail: str
    wanted: Value | None
    source: Source
    rule: str
    rule_device: str
    user: str
    until: datetime | None
    reported: Value | None
    reported_at: datetime | None
    is_offline: bool = False
    is_unreported: bool = False
    """Whether the device has returned and not reported since, so that `reported` may be out of date."""
    is_waiting: bool = False
    topic: str = ""


class Headline(NamedTuple):
    """What is known of the device, such as "On", and how, such as "reported since 14:02"."""

    value: str
    note: str


def list_controls(
    snapshot: InternalSnapshot, *, control: str | None = None, device: str | None = None
) -> list[ControlView]:
    """Return the targets in the order of their controls and devices, optionally only those of one of each."""
    declarations, targets = load_controls(snapshot)
    views = []
    for target in targets:
        is_selected = control in (None, target.control) and device in (None, target.device)
        if is_selected and target.control in declarations and target.state != State.REMOVED:
            views.append(_build_view(declarations[target.control], target))
    return views


def _build_view(declaration: Declaration, target: TargetRecord) -> ControlView:
    is_by_user = target.source == Source.USER
    return ControlView(
        control=target.control,
        device=target.device,
        kind=declaration.kind,
        range=declaration.range,
        users=declaration.users,
        has_default=declaration.default is not None,
        has_pattern=declaration.device != target.device,
        revision=target.revision,
        state=target.state,
        detail=target.detail,
        wanted=target.wanted,
        source=target.source,
        rule=target.rule,
        rule_device=target.rule_device,
        user=target.user if is_by_user else "",
        until=target.hand_until if is_by_user else None,
        reported=target.reported,
        reported_at=target.reported_at,
        is_offline=target.is_offline,
        is_unreported=bool(target.unreported_since_s),
        is_waiting=target.wanted is not None and not target.is_settled,
        topic=fill_command_topic(declaration.topic, target.topic_name or target.device),
    )


def limit_view(view: ControlView) -> ControlView:
    """Return what a limited viewer may know: no names of users, no topic, and no rule of another device."""
    view = msgspec.structs.replace(view, users=(), user="", topic="")
    if view.rule_device != view.device:
        return msgspec.structs.replace(view, rule="", rule_device="")
    return view


def build_headline(
    view: ControlView, now: datetime, zone: tzinfo | None = None, *, silent_since: datetime | None = None
) -> Headline:
    """Return the device's state. A value that is merely wanted or sent is none.

    `silent_since` is the time of the device's last message, if the next one is overdue.
    """
    if silent_since is not None and not view.is_offline:
        value = build_headline(view, now, zone).value
        return Headline(value, f"no message since {_format_time(silent_since, now, zone)}")
    if view.is_offline or view.is_unreported:
        note = "no report" if view.reported is None else f"last reported {format_value(view.reported)}"
        return Headline("Offline" if view.is_offline else "Unknown", note)
    if view.reported is not None and view.reported_at is not None:
        since = _format_time(view.reported_at, now, zone)
        return Headline(format_value(view.reported).capitalize(), f"reported since {since}")
    if view.state == State.CONFIRMED:
        return Headline(format_value(view.wanted).capitalize(), "confirmed")
    return Headline("Unknown", "no report")


def describe_control(
    view: ControlView, now: datetime, zone: tzinfo | None = None, *, silent_since: datetime | None = None
) -> str:
    """Return text such as "Reported off since 14:02. Wanted on, by anna until 16:00.".

    Times are in `zone`, or else in the local time zone.
    """
    explanation = explain_control(view, now, zone)
    if view.is_offline or view.is_unreported or silent_since is not None:
        headline = build_headline(view, now, zone, silent_since=silent_since)
        return f"{headline.value}, {headline.note}. {explanation}"
    if view.reported is not None and view.reported_at is not None:
        since = _format_time(view.reported_at, now, zone)
        return f"Reported {format_value(view.reported)} since {since}. {explanation}"
    return explanation


def explain_control(view: ControlView, now: datetime, zone: tzinfo | None = None) -> str:
    """Return what is wanted and why, and what keeps the device from it."""
    sentences = ["Nothing is wanted"]
    if view.wanted is not None:
        sentences = [f"Wanted {format_value(view.wanted)}, {_describe_source(view, now, zone)}"]
    if state := _describe_state(view):
        sentences.append(state)
    if view.is_waiting and view.topic and not view.is_offline:
        sentences.append(f"Commands go to the topic {view.topic}")
    return " ".join(f"{sentence.removesuffix('.')}." for sentence in sentences)


def _describe_source(view: ControlView, now: datetime, zone: tzinfo | None) -> str:
    if view.source == Source.DEFAULT:
        return "by default"
    if view.source == Source.USER:
        text = f"by {view.user or 'hand'}"
        if view.until is None:
            return text
        return f"{text} until {_format_time(view.until, now, zone)}"

    alarm = f'the alarm "{view.rule}"' if view.rule else "an alarm"
    if view.rule_device not in ("", view.device):
        alarm += f" of {label_device(view.rule_device)}"
    return f"forced by {alarm}" if view.source == Source.FORCE else f"by {alarm}"


def _format_time(at: datetime, now: datetime, zone: tzinfo | None) -> str:
    local = at.astimezone(zone)
    is_today = local.date() == now.astimezone(zone).date()
    return f"{local:%H:%M}" if is_today else f"{local:%d %b %H:%M}"


def _describe_state(view: ControlView) -> str:
    if view.state == State.CONFIRMED and not view.detail:
        return "Confirmed" if view.reported is None else ""
    if view.state == State.IDLE:
        return ""
    text = "Waiting for confirmation" if view.state == State.WAITING else view.state.capitalize()
    return f"{text}: {view.detail}" if view.detail else text
