"""Tell which MQTT receivers with `text` and `over`, such as lamps, the open alarms keep switched on."""

from functools import cached_property

from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.receivers.notification import Notification
from edgewater_server.alarms.receivers.payloads import locate_topic
from edgewater_server.alarms.tracking.tracker import AlarmTracker

from .outbox import NotificationOutbox


class LitLamps:
    """The state during one pass. An alarm whose end is held counts as open."""

    def __init__(self, outbox: NotificationOutbox, tracker: AlarmTracker) -> None:
        self._outbox = outbox
        self._tracker = tracker

    def is_lit(self, receiver: Receiver, message: Notification) -> bool:
        """Return True if an alarm keeps the topic of `message` switched on."""
        return locate_topic(receiver, message.fields) in self._topics

    def is_over(self, message: Notification) -> bool:
        """Return True if the alarm of `message` has ended. An earlier release may have dropped that end already."""
        return message.number not in self._numbers

    @cached_property
    def _numbers(self) -> set[str]:
        numbers = {str(entry.alarm) for entry in self._tracker.list_open()}
        return numbers | {message.number for message in self._outbox.list_held()}

    @cached_property
    def _topics(self) -> set[tuple[str, str]]:
        book = self._outbox.book
        routes = [*self._outbox.list_routes(self._tracker.list_open())]
        for message in self._outbox.list_held():
            routes += [(book[target], message.fields) for target in book.resolve(message.destination)]
        return {locate_topic(receiver, fields) for receiver, fields in routes if receiver.over}
