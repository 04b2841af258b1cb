"""The topics on which controls send commands through the stack's own brokers, and who may use each.

Only the alarm service publishes a command, and its device reads it. For a child, the gateway does.

The broker reads these keys of `[controls.NAME]` itself, because loading all alarm settings would run the user's code.
"""

from __future__ import annotations

import glob
import logging
import re
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from edgewater.errors import EdgewaterError, RejectError, quote_value
from edgewater.protocol.names import CHILD_SEPARATOR, check_device, check_device_or_child
from edgewater.protocol.topic_filters import filter_matches
from edgewater.settings.toml_file import TomlFile
from edgewater.settings.toml_table import TomlTable
from edgewater.system.files.file_versions import FileVersion, file_version
from edgewater.system.shared_files.last_good_files import locate
from edgewater.text.name_patterns import compile_patterns, is_pattern, make_matcher

__all__ = [
    "COMMAND_SENDERS",
    "CommandTopic",
    "CommandTopicsFile",
    "parse_control_device",
    "parse_control_topic",
    "read_command_topics",
    "select_own_commands",
]

_log = logging.getLogger(__name__)

COMMAND_SENDERS = ("service:alarms", "service/alarms", "service:gateway", "service/gateway")
"""A cluster's alarm service reaches the other hosts' brokers with the certificate of its host's gateway."""
_DEVICE_FIELD = "{device}"
_FIELD = re.compile(r"\{([\w.]+)\}")
_TOPIC_BYTES_MAX = 1000


class CommandTopic(NamedTuple):
    """The `device` and the `mqtt` of a control."""

    control: str
    device: str
    template: str

    @property
    def filter(self) -> str:
        """The narrowest topic filter that matches the commands for all devices."""
        if not is_pattern(self.device):
            return self.template.replace(_DEVICE_FIELD, self.device)
        return "/".join("+" if _DEVICE_FIELD in level else level for level in self.template.split("/"))

    def matches(self, topic: str) -> bool:
        """Return True if `topic` is the command for one of the devices."""
        if topic.startswith("edgewater/"):
            return False  # A pattern in the first level could reach these.
        pattern = glob.escape(self.template).replace(_DEVICE_FIELD, self.device)
        return bool(make_matcher((pattern,))(topic)) and filter_matches(self.filter, topic)

    def narrow(self, user: str) -> CommandTopic | None:
        """Return the part that is for the client `user` or its children, or None if there is none."""
        client, separator, child = self.device.partition(CHILD_SEPARATOR)
        if not make_matcher((client,))(user):
            return None
        try:
            return self._replace(device=check_device(user) + separator + child)
        except RejectError:
            return None  # It is a service, or has no name.


def select_own_commands(commands: Iterable[CommandTopic], user: str) -> list[CommandTopic]:
    """Return the commands that the client `user` may read."""
    return [own for command in commands if (own := command.narrow(user))]


class CommandTopicsFile:
    """Follows the settings that the alarm service uses. Under `up`, those are the last good version."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._version: FileVersion = None

    def poll(self) -> list[CommandTopic] | None:
        """Return the topics, or None if the settings are unchanged or invalid."""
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
    if topic.startswith("$") or topic.partition("/")[0] == "edgewater":
        table.fail("topics under $ and edgewater/ are reserved; use the topic that the device subscribes to", "mqtt")

    for field in _FIELD.findall(topic):
        if field != "device":
            table.fail(f"a topic cannot contain {{{field}}}; its only field is {{device}}", "mqtt")
    if is_pattern(table.text("device")) and _DEVICE_FIELD not in topic:
        table.fail("all devices of the pattern would share this topic; put {device} in it, or name one device", "mqtt")
    return topic
