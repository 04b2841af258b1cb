"""The topics on which controls send commands through the stack's own brokers, and who may use each.

Only the alarm service publishes a command, and its device reads it. For a child, the gateway does.

`{device}` is the name by which a mapping has heard the device. The broker does not know that name, and so guards every
spelling that a mapping would turn into the device's id.

The broker reads these keys of `[controls.NAME]` itself, because loading all alarm settings would run the user's code.
"""

import functools
import logging
import re
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from edgewater.errors import EdgewaterError, RejectError, quote_value
from edgewater.protocol.names import CHILD_SEPARATOR, check_device, check_device_or_child
from edgewater.settings.toml_file import TomlFile
from edgewater.settings.toml_table import TomlTable
from edgewater.system.clock import Clock, SystemClock
from edgewater.system.files.file_versions import FileVersion, file_version
from edgewater.system.shared_files.last_good_files import locate
from edgewater.text.name_patterns import compile_patterns, is_pattern, make_matcher
from stream_jobs.ingest.mappings.decoding.device_owners import list_full_names

_log = logging.getLogger(__name__)

COMMAND_SENDERS = ("service:alarms", "service/alarms", "service:gateway", "service/gateway")
"""A cluster's alarm service reaches the other hosts' brokers with the certificate of its host's gateway."""
DEVICE_FIELD = "{device}"
_FIELD = re.compile(r"\{([\w.]+)\}")
_NOT_IN_A_NAME = re.compile(r"[+#{}]")
_TOPIC_BYTES_MAX = 1000
_REMOVED_S = 30.0
"""The topic of a removed control stays usable for this long, so that its last off can pass."""


class CommandTopic(NamedTuple):
    """The `device` and the `mqtt` of a control."""

    control: str
    device: str
    template: str

    @property
    def filter(self) -> str:
        """The narrowest topic filter that matches the commands for all devices under their ids."""
        return self._any_name_filter if is_pattern(self.device) else self.template.replace(DEVICE_FIELD, self.device)

    @property
    def sender_filter(self) -> str:
        """Like `filter`, but also for other spellings in one level. An id has a `-` for what it cannot contain."""
        return self._any_name_filter if "-" in self.device else self.filter

    @property
    def _any_name_filter(self) -> str:
        return "/".join("+" if DEVICE_FIELD in level else level for level in self.template.split("/"))

    def matches(self, topic: str) -> bool:
        """Return True if `topic` is the command for one of the devices."""
        return self._has_device(topic, is_certain=True)

    def may_match(self, topic: str) -> bool:
        """Like `matches()`, but also for spellings that could as well be the topics of somebody's readings."""
        return self._has_device(topic, is_certain=False)

    def _has_device(self, topic: str, *, is_certain: bool) -> bool:
        if DEVICE_FIELD not in self.template:
            return topic == self.template
        match = _compile_template(self.template).fullmatch(topic)
        if match is None or not fill_command_topic(self.template, name := match["name"]):
            return False
        if is_certain and "/" in name and self.template.endswith(DEVICE_FIELD):
            return False  # `plant/{device}` must not take `plant/plug/power`.

        device, with_digest = list_full_names(name)
        devices = [name, device] if is_certain and is_pattern(self.device) else [name, device, with_digest]
        return any(map(make_matcher((self.device,)), devices))

    def narrow(self, user: str) -> CommandTopic | None:
        """Return the part that is for the client `user` or its children, or None if there is none."""
        client, separator, child = self.device.partition(CHILD_SEPARATOR)
        if not make_matcher((client,))(user):
            return None
        try:
            return self._replace(device=check_device(user) + separator + child)
        except RejectError:
            return None  # It is a service, or has no name.


@functools.lru_cache(maxsize=4096)
def _compile_template(template: str) -> re.Pattern[str]:
    start, *rest = map(re.escape, template.split(DEVICE_FIELD))
    return re.compile(f"{start}(?P<name>.+){'(?P=name)'.join(rest)}")


def fill_command_topic(template: str, name: str) -> str:
    """Return the topic with `name` for `{device}`, or "" if no command may go there. A sender chooses its name."""
    if not name or not name.isprintable() or _NOT_IN_A_NAME.search(name):
        return ""
    topic = template.replace(DEVICE_FIELD, name)
    return "" if _is_reserved(topic) else topic


def _is_reserved(topic: str) -> bool:
    return topic.startswith("$") or topic.partition("/")[0] == "edgewater"


def select_own_commands(commands: Iterable[CommandTopic], user: str) -> list[CommandTopic]:
    """Return the commands that the client `user` may read."""
    return [own for command in commands if (own := command.narrow(user))]


class CommandTopicsFile:
    """Follows the settings that the alarm service uses. Under `up`, those are the last good version."""

    def __init__(self, file: Path, clock: Clock | None = None) -> None:
        self._file = file
        self._clock = clock or SystemClock()
        self._version: FileVersion = None
        self._topics: list[CommandTopic] = []
        self._removed_until_s: dict[CommandTopic, float] = {}

    def poll(self) -> list[CommandTopic] | None:
        """Return the topics, including those that were just removed, or None if they are unchanged."""
        now_s = self._clock.monotonic_s()
        expired = [topic for topic, until_s in self._removed_until_s.items() if until_s <= now_s]
        for topic in expired:
            del self._removed_until_s[topic]

        if (topics := self._read_if_changed()) is not None:
            self._removed_until_s |= dict.fromkeys(self._topics, now_s + _REMOVED_S)
            for topic in topics:
                self._removed_until_s.pop(topic, None)
            self._topics = topics
        elif not expired:
            return None
        return [*self._topics, *self._removed_until_s]

    def _read_if_changed(self) -> list[CommandTopic] | None:
        copy = locate(self._file, service="alarms")
        version = file_version(copy, with_metadata=True)
        if version == self._version:
            return None

        self._version = version
        try:
            return read_command_topics(copy)
        except EdgewaterError as error:
            _log.warning("the access to the controls' topics stays as it is: %s", error)
            return None


def read_command_topics(file: Path) -> list[CommandTopic]:
    """Return the topics of the controls without `server`. Raise SettingsError, with the line, if one is invalid."""
    document = TomlFile.read(file)
    controls = TomlTable(document, document.tables, None).table("controls")
    topics = []
    for name in controls.values:
        table = controls.table(name)
        if "mqtt" in table and "server" not in table:
            topics.append(CommandTopic(name, parse_control_device(table), parse_control_topic(table)))
    return topics


def parse_control_device(table: TomlTable) -> str:
    """Return the `device` of a control. Raise SettingsError, with the line, if it is invalid."""
    if not (device := table.text("device")):
        table.fail('the device is missing; write device = "NAME", or a pattern such as "pump-*"', "device")
    with table.errors_at("device"):
        if is_pattern(device):
            compile_patterns([device])
        elif "call" in table:
            check_device(device)
        else:
            check_device_or_child(device)
    return device


def parse_control_topic(table: TomlTable) -> str:
    """Return the `mqtt` of a control. Raise SettingsError, with the line, if it is invalid."""
    topic = table.text("mqtt")
    if not 0 < len(topic.encode()) <= _TOPIC_BYTES_MAX or not topic.isprintable() or topic != topic.strip():
        table.fail(f'mqtt is {quote_value(topic)}; write a topic such as "cmnd/{{device}}/POWER"', "mqtt")
    if "+" in topic or "#" in topic:
        table.fail("a topic to publish to cannot contain + or #; write {device} for the device's name", "mqtt")
    if _is_reserved(topic):
        table.fail("topics under $ and edgewater/ are reserved; use the topic that the device subscribes to", "mqtt")

    for field in _FIELD.findall(topic):
        if field != "device":
            table.fail(f"a topic cannot contain {{{field}}}; its only field is {{device}}", "mqtt")
    if is_pattern(table.text("device")) and DEVICE_FIELD not in topic:
        table.fail("all devices of the pattern would share this topic; put {device} in it, or name one device", "mqtt")
    return topic
