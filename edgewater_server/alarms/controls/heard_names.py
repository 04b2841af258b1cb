"""Send a target's commands to the name by which its device was heard, such as `living room` for `living-room`.

Nothing here reads a clock or does I/O.
"""

import logging
from collections.abc import Sequence

from edgewater_server.brokers.mqtt_broker.command_topics import DEVICE_FIELD, fill_command_topic

from .target import Target

_log = logging.getLogger("edgewater.alarms")


def apply_heard_names(target: Target, names: Sequence[str], now_s: float) -> None:
    """Follow the device's spellings, of which the newest is first. Call this after applying the demands."""
    record, template = target.record, target.control.mqtt
    usable = [name for name in names if DEVICE_FIELD in template and fill_command_topic(template, name)]
    target.contact.spellings = sorted(usable)
    # Two spellings may be two machines, so the commands stay with the one that has had them.
    if not usable or (record.topic_name or record.device) in usable:
        return

    record.topic_name = usable[0]
    _log.info("control %s of %s sends to %s", record.control, record.device, target.addressed_control.mqtt)
    is_confirmed = bool(target.control.confirm) and record.is_settled and not target.is_on_held
    if target.wants_persons_on and not is_confirmed:
        target.end_lost_on(now_s)  # It would start the machine long after the person has asked.
