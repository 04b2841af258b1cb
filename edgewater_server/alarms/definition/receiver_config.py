"""Parse and validate the receivers of a settings file: `[to.NAME]`, `[mail]` and the broker of `[home_assistant]`.

keys.py lists their keys. A value behind `env:` or `file:` is read and checked when a message is sent.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from email.utils import formataddr, getaddresses
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

from edgewater.errors import SettingsError, quote_value
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.protocol.topics import OWN_LOG_TOPICS
from edgewater.settings.error_collection import skip_on_error
from edgewater.settings.secret_references import SECRET_PREFIXES
from edgewater.settings.sections import suggest_name
from edgewater.settings.toml_table import TomlTable
from lake.devices.selector import SELECTOR_KEYS, Selector, read_selector
from stream_jobs.jobs.loader import load_module
from stream_jobs.kafka.registry_config import REGISTRY_OPTIONS, parse_registry

from .addresses import parse_mail_server, parse_web_address
from .call_receiver import CallReceiver, parse_call_receiver
from .config_types import FIELD, POSTGRES_NAME_BYTES_MAX, ProjectPaths, Receiver, ReceiverKind, parse_seconds
from .keys import BROKER_KEYS, CALL_KEYS, MAIL_KEYS, RECEIVER_KINDS, RECEIVER_OPTIONS, RESULT_KEYS
from .message_fields import FIELDS
from .schedules import WeeklySchedule

_TLS_KEYS = ("ca_file", "identity")
_KEYS_BY_KIND: dict[ReceiverKind, tuple[str, ...]] = {
    "mail": ("quiet",),
    "chat": ("quiet",),
    "http": ("json", "headers", *_TLS_KEYS),
    "mqtt": ("json", "text", "over", "per_second", *BROKER_KEYS),
    "kafka": ("json", "tls", "sasl", "format", "schema_registry", *REGISTRY_OPTIONS, *BROKER_KEYS),
    "file": ("json",),
    "python": ("json",),
    "postgres": ("table",),
}
_COMMON_KEYS = ("per_hour", "keep", "secret", "built_in", *SELECTOR_KEYS)
_KEYS = (*RECEIVER_KINDS, *RECEIVER_OPTIONS)
_URL_FIELDS = ("id", "time", *FIELDS)
_HEADER_NAME = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
_SECRET_HEADER = re.compile(r"auth|cookie|key|password|secret|token", re.IGNORECASE)
_OWN_HEADER = re.compile(r"content-length|transfer-encoding|webhook-(id|timestamp|signature)", re.IGNORECASE)
_PLAIN_TEXT_ERROR = 'is in plain text, but this file gets copied and displayed; use "file:PATH" or "env:NAME"'


def list_kinds(option: str) -> list[str]:
    """Return the kinds of receiver that take `option`, or an empty list if all do."""
    return [kind for kind, options in _KEYS_BY_KIND.items() if option in options]


class ReceiverParser:
    """Parses the receivers of the file whose root table is `top`. Its methods raise SettingsError.

    An address that cannot work is only added to `address_errors`, because the other addresses must still get alarms.
    `mail_context` is added to the `mail` of each mail receiver, and `project` to each one that writes to the log.
    """

    def __init__(
        self,
        top: TomlTable,
        folder: Path,
        parse_schedule: Callable[[TomlTable, str], WeeklySchedule | None],
        mail_context: Mapping[str, str],
        project: ProjectPaths,
    ) -> None:
        self.address_errors: list[str] = []
        self._top = top
        self._folder = folder
        self._absolute_folder = str(folder.absolute())
        self._mail_context = mail_context
        self._project = project
        self._parse_schedule = parse_schedule
        self._exported: dict[str, set[str]] = {}
        """The tables that each receiver gets."""
        for export in top.tables("results", tuple(RESULT_KEYS)):
            for name in export.texts("to"):
                self._exported.setdefault(name, set()).add(str(export.values.get("table", "")).lower())
        self._mail = top.table("mail")
        with skip_on_error():
            _parse_secret_reference(top.table("mail", tuple(MAIL_KEYS)), "password")

    def parse_receivers(self) -> dict[str, Receiver]:
        """Return the receivers `[to.NAME]`, by name, except those with `call`."""
        tables = self._top.table("to")
        receivers = {}
        for name in tables.values:
            with skip_on_error():
                if "call" not in tables.table(name):
                    receivers[name] = self._parse_receiver(name, tables.table(name, (*_KEYS, "call")))
        return receivers

    def parse_call_receivers(self) -> dict[str, CallReceiver]:
        """Return the receivers that call a function on a device, by name."""
        tables = self._top.table("to")
        receivers = {}
        for name in tables.values:
            with skip_on_error():
                if "call" in tables.table(name):
                    receivers[name] = parse_call_receiver(name, tables.table(name, tuple(CALL_KEYS)))
        return receivers

    def parse_broker(self, table: TomlTable) -> dict[str, Any]:
        """Return the fields of a Receiver for the MQTT broker that `table` describes with BROKER_KEYS."""
        server = table.text("server")
        if not server.startswith(SECRET_PREFIXES):
            with table.errors_at("server"):
                address = parse_mqtt_url(server)
            if address.password:
                table.fail(f"server's password {_PLAIN_TEXT_ERROR}", "server")
            if "password" in table and "user" not in table and address.user is None:
                table.fail("password needs user", "password")
            for key in _TLS_KEYS:
                if key in table and not address.tls:
                    table.fail(f"{key} needs TLS; write mqtts://", key)
        return {"folder": self._absolute_folder, **self._parse_login(table)}

    @contextmanager
    def _checking_address(self) -> Iterator[None]:
        try:
            yield
        except SettingsError as error:
            if str(error) not in self.address_errors:
                self.address_errors.append(str(error))

    def _parse_receiver(self, name: str, table: TomlTable) -> Receiver:
        kinds = [kind for kind in _KEYS_BY_KIND if kind in table]
        if len(kinds) != 1:
            table.fail(f"[to.{name}] needs one of {', '.join(_KEYS_BY_KIND)}, call")
        kind = kinds[0]

        if kind == "mqtt" and not table.text("server"):
            table.fail("mqtt needs server = ...")
        for key in table.values:
            if key not in (kind, *_COMMON_KEYS, *_KEYS_BY_KIND[kind]):
                table.fail(f"{key} cannot be used with {kind}", key)
        if not table.texts(kind):
            with self._checking_address():
                table.fail(f"{kind} needs an address", kind)
        per_hour = table.values.get("per_hour", 6 if kind in ("mail", "chat") else 0)
        if not isinstance(per_hour, int) or per_hour < 0:
            table.fail(f"per_hour is {quote_value(per_hour)}; write a whole number", "per_hour")

        selector = _parse_selector(table)
        common: dict[str, Any] = {
            "places": table.texts(kind),
            "per_hour": per_hour,
            "is_per_hour_default": "per_hour" not in table,
            "secret": _parse_secret_reference(table, "secret"),
            "json": table.table("json").values or None,
            "quiet": self._parse_schedule(table, "quiet"),
            "keep_s": parse_seconds(table, "keep") or 86_400.0,
            "built_in": table.flag("built_in") if "built_in" in table else selector is None,
            "selector": selector,
            "folder": self._absolute_folder,
        }

        parsers: dict[str, Callable[[], dict[str, Any]]] = {
            "mail": lambda: self._parse_mail(table),
            "http": lambda: self._parse_webhook(table, has_rows=name in self._exported),
            "mqtt": lambda: self._parse_mqtt(table),
            "kafka": lambda: self._parse_kafka(table) | self._parse_format(table),
            "python": lambda: self._parse_python(table),
            "postgres": lambda: _parse_postgres(table),
        }
        receiver = Receiver(name, kind, **common | parsers.get(kind, dict)())
        if receiver.is_table_copy:
            self._check_table_copy(name, table)
        return receiver

    def _check_table_copy(self, name: str, table: TomlTable) -> None:
        cause = "postgres" if "postgres" in table else "format"
        for key in ("json", "per_hour"):
            if key in table:
                table.fail(f"{key} cannot be used with {cause}", key)

        # Two tables may have the same key, and would then overwrite and delete each other's rows.
        exported = sorted(self._exported.get(name, ()))
        if len(exported) > 1:
            table.fail(
                f"with {cause}, {name} takes one table, but gets {' and '.join(exported)}; add a receiver", cause
            )

    def _parse_mail(self, table: TomlTable) -> dict[str, Any]:
        mail = self._mail
        if "server" not in mail or "from" not in mail:
            table.fail("mail needs a section [mail] with server and from", "mail")
        if not mail.text("server").startswith(SECRET_PREFIXES):
            with self._checking_address():
                _check_mail_server(mail)

        addresses = []
        for text in table.texts("mail"):
            addresses += _split_mail_addresses(text)
        return {
            "places": tuple(addresses),
            "mail": {key: mail.text(key) for key in mail.values} | dict(self._mail_context),
            **self._parse_tls(mail),
        }

    def _parse_webhook(self, table: TomlTable, *, has_rows: bool) -> dict[str, Any]:
        for url in table.texts("http"):
            if not url.startswith(SECRET_PREFIXES):
                with self._checking_address():
                    _check_url(table, url, has_rows=has_rows)

        headers = table.table("headers")
        for name in headers.values:
            if not _HEADER_NAME.fullmatch(name) or _OWN_HEADER.fullmatch(name):
                table.fail(f"the header {quote_value(name)} cannot be set", "headers")
            if _SECRET_HEADER.search(name):
                _parse_secret_reference(headers, name)
        return {"headers": {name: headers.text(name) for name in headers.values}, **self._parse_tls(table)}

    def _parse_mqtt(self, table: TomlTable) -> dict[str, Any]:
        text = table.text("text")
        over = table.text("over")
        if bool(text) != bool(over):
            table.fail("text and over must be set together")
        if any(re.search(r"[+#]", topic) for topic in table.texts("mqtt")):
            with self._checking_address():
                table.fail("a topic to publish to cannot contain + or #", "mqtt")
        return {"text": text, "over": over, "per_second": _parse_per_second(table), **self.parse_broker(table)}

    def _parse_kafka(self, table: TomlTable) -> dict[str, Any]:
        if "server" not in table:
            _check_log_receiver(table)
            return {"project": self._project}

        if not table.text("server"):
            table.fail("server is empty; write host:port, or remove it to use the project's log", "server")
        if ("user" in table) != ("password" in table) or ("sasl" in table and "user" not in table):
            table.fail("a login needs both user and password")

        has_certificates = any(key in table for key in _TLS_KEYS)
        tls = table.flag("tls") if "tls" in table else has_certificates or "user" in table
        if has_certificates and not tls:
            table.fail("ca_file and identity need TLS; remove tls = false", "tls")
        sasl = table.text("sasl", "PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")
        return {"tls": tls, "sasl": sasl, **self._parse_login(table)}

    def _parse_format(self, table: TomlTable) -> dict[str, Any]:
        name = table.text("format", "flat", "avro") if "format" in table else ""
        registry = parse_registry(table, self._folder)
        if name == "avro" and registry is None:
            table.fail('Avro needs schema_registry = "URL"', "format")
        if name != "avro" and registry is not None:
            table.fail('schema_registry is for format = "avro"', "schema_registry")
        return {"format": name, "registry": registry}

    def _parse_python(self, table: TomlTable) -> dict[str, Any]:
        targets = table.texts("python")
        file, _, name = targets[0].rpartition(":") if len(targets) == 1 else ("", "", "")
        if not file:
            table.fail('write the file and its function: python = "tickets.py:store"', "python")
        with table.errors_at("python"):
            function = getattr(load_module(self._folder / file), name, None)
        if not callable(function):
            table.fail(f"{file} has no function {name}", "python")
        return {"function": function}

    def _parse_login(self, table: TomlTable) -> dict[str, Any]:
        password = _parse_secret_reference(table, "password")
        return {
            "server": table.text("server"),
            "user": table.text("user"),
            "password": password,
            **self._parse_tls(table),
        }

    def _parse_tls(self, table: TomlTable) -> dict[str, Any]:
        paths = {}
        for key in _TLS_KEYS:
            if path := table.text(key):
                paths[key] = str(self._folder.absolute() / Path(path).expanduser())
        return paths


def _parse_postgres(table: TomlTable) -> dict[str, Any]:
    if not all(address.startswith(SECRET_PREFIXES) for address in table.texts("postgres")):
        table.fail(f"the address of postgres {_PLAIN_TEXT_ERROR}", "postgres")
    if "table" not in table:
        table.fail('postgres needs table = "..."', "postgres")

    name = table.text("table")
    parts = name.split(".")
    if len(parts) > 2 or not all(parts) or not name.isprintable():
        table.fail(f'table is {quote_value(name)}; write "name" or "schema.name"', "table")
    # PostgreSQL would cut a longer name, so two receivers might share a table.
    if (size := max(len(part.encode()) for part in parts)) > POSTGRES_NAME_BYTES_MAX:
        table.fail(f"the name in table has {size} bytes, and PostgreSQL allows {POSTGRES_NAME_BYTES_MAX}", "table")
    return {"table": name}


def _parse_selector(table: TomlTable) -> Selector | None:
    keys = [key for key in SELECTOR_KEYS if key in table]
    if not keys:
        return None

    # An empty value selects everything, which would send one customer the alarms of all.
    selector = read_selector(table)
    for key in keys:
        value = table.values[key]
        if not value or (key == "label" and not all(value.values())):
            table.fail(f"{key} is empty; name what this receiver may hear of, or remove the receiver", key)
    if "built_in" in table and table.flag("built_in"):
        table.fail(f"built_in = true cannot be used with {keys[0]}: those alarms can name any device", "built_in")
    return selector


def _parse_per_second(table: TomlTable) -> int:
    if "per_second" not in table:
        return 0

    per_second = table.values["per_second"]
    if isinstance(per_second, bool) or not isinstance(per_second, int) or per_second < 1:
        table.fail(f"per_second is {quote_value(per_second)}; write a whole number above 0", "per_second")
    for key in ("per_hour", "text"):  # Their rows are single messages, behind which an alarm would wait.
        if table.values.get(key):
            table.fail(f"per_second cannot be used with {key}", "per_second")
    return int(per_second)


def _check_log_receiver(table: TomlTable) -> None:
    for key in ("tls", "sasl", *BROKER_KEYS):
        if key in table:
            table.fail(f"{key} needs server = ...; the project's log is reached as [kafka_client] says", key)

    for topic in table.texts("kafka"):
        pattern = FIELD.sub("*", topic)
        for own_topic in OWN_LOG_TOPICS:
            if fnmatchcase(own_topic, pattern):
                table.fail(
                    f"{quote_value(topic)} could be Edgewater's own topic {own_topic}; begin it with another word",
                    "kafka",
                )


def _check_mail_server(mail: TomlTable) -> None:
    with mail.errors_at("server"):
        server = parse_mail_server(mail.text("server"))
    if server.password:
        mail.fail(f"server's password {_PLAIN_TEXT_ERROR}", "server")


def _check_url(table: TomlTable, url: str, *, has_rows: bool) -> None:
    with table.errors_at("http"):
        address = parse_web_address(url)
    if has_rows:
        return  # The placeholders for a row are the columns of its table, which may not exist yet.

    for field in FIELD.findall(address.target):
        if field not in _URL_FIELDS:
            table.fail(f"there is no field {{{field}}}; {suggest_name(field, _URL_FIELDS, 'there are')}", "http")


def _split_mail_addresses(text: str) -> list[str]:
    """Split a string that lists several recipients, because each one is a destination of its own."""
    addresses = [pair for pair in getaddresses([text]) if pair[1]]
    if len(addresses) < 2:
        return [text]
    return [formataddr(pair) if pair[1].isascii() else pair[1] for pair in addresses]


def _parse_secret_reference(table: TomlTable, key: str) -> str:
    value = str(table.values.get(key, ""))
    if value and not value.startswith(SECRET_PREFIXES):
        table.fail(f"{key} {_PLAIN_TEXT_ERROR}", key)
    return value
