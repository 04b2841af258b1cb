"""What the console and `edgewater controls` show of each target, and the sentences that describe it."""

from __future__ import annotations

from datetime import datetime, tzinfo

import msgspec

from edgewater.protocol.names import label_device
from edgewater.text.units import format_duration
from lake.snapshots.internal_snapshot import InternalSnapshot

from .tables import Declaration, Source, State, TargetRecord, Value, format_value, load_controls

__all__ = ["ControlView", "describe_control", "limit_view", "list_controls"]


class ControlView(msgspec.Struct, frozen=True, kw_only=True):
    """A control on one device. `kind` is "switch" or "number", and `TargetRecord` describes the other fields.

    `user` and `until` are set only if the wanted value is a person's.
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
    )


def limit_view(view: ControlView) -> ControlView:
    """Return what a limited viewer may know: no names of users, and no rule of another device."""
    view = msgspec.structs.replace(view, users=(), user="")
    if view.rule_device != view.device:
        return msgspec.structs.replace(view, rule="", rule_device="")
    return view


def describe_control(view: ControlView, now: datetime, zone: tzinfo | None = None, *, limited: bool = False) -> str:
    """Return text such as "Wanted on, by anna until 16:00. Reported off, 3 min ago.".

    Times are in `zone`, or else in the local time zone. With `limited`, it describes `limit_view(view)`.
    """
    if limited:
        view = limit_view(view)

    sentences = ["Nothing is wanted"]
    if view.wanted is not None:
        sentences = [f"Wanted {format_value(view.wanted)}, {_describe_source(view, now, zone)}"]
    if view.reported is not None and view.reported_at is not None:
        age = format_duration((now - view.reported_at).total_seconds())
        sentences.append(f"Reported {format_value(view.reported)}, {age} ago")
    if state := _describe_state(view):
        sentences.append(state)
    return " ".join(f"{sentence.removesuffix('.')}." for sentence in sentences)


def _describe_source(view: ControlView, now: datetime, zone: tzinfo | None) -> str:
    if view.source == Source.DEFAULT:
        return "by default"
    if view.source == Source.USER:
        text = f"by {view.user or 'hand'}"
        if view.until is None:
            return text
        until = view.until.astimezone(zone)
        is_today = until.date() == now.astimezone(zone).date()
        return f"{text} until {until:%H:%M}" if is_today else f"{text} until {until:%d %b %H:%M}"

    alarm = f'the alarm "{view.rule}"' if view.rule else "an alarm"
    if view.rule_device not in ("", view.device):
        alarm += f" of {label_device(view.rule_device)}"
    return f"forced by {alarm}" if view.source == Source.FORCE else f"by {alarm}"


def _describe_state(view: ControlView) -> str:
    if view.state == State.CONFIRMED:
        return "Confirmed" if view.reported is None else ""
    if view.state == State.IDLE:
        return ""
    text = "Waiting for confirmation" if view.state == State.WAITING else view.state.capitalize()
    return f"{text}: {view.detail}" if view.detail else text
