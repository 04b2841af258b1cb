"""Keep the settings of one session, which SET changes and SHOW returns.

A setting that would change results is either honored or refused, never ignored. As in PostgreSQL, a rollback also
undoes SET.

Limits: a session has at most SETTINGS_MAX settings, and names and values have at most CHARACTERS_MAX characters.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

from edgewater.errors import LimitError, RejectError, quote_value
from edgewater.system.time_zones import check_timezone
from edgewater.text.durations import parse_duration_seconds

from .errors import PostgresError

SETTINGS_MAX = 100
CHARACTERS_MAX = 1000

_CONSTANTS = {
    "integer_datetimes": "on",
    "is_superuser": "off",
    "max_identifier_length": "63",
    "max_index_keys": "32",
    "server_encoding": "UTF8",
    "server_version": "14.0",
    "server_version_num": "140000",
    "lc_collate": "C",
    "lc_ctype": "C",
}
_SINGLE_VALUES = {
    "bytea_output": ("hex", "hex"),
    # SQL_ASCII means that the client wants no conversion.
    "client_encoding": ("UTF8", "'?(utf-?8|unicode|sql_ascii)'?"),
    "datestyle": ("ISO, MDY", "iso(, *(mdy|dmy|ymd))?"),
    "intervalstyle": ("postgres", "postgres"),
    "role": ("none", "none"),
    "standard_conforming_strings": ("on", "on|true"),
    # Npgsql, the driver of Power BI, sets this when it connects with TLS.
    "ssl_renegotiation_limit": ("0", "0"),
    # Drivers switch these off when they take a connection for writing, which fails only once they write.
    "default_transaction_read_only": ("on", "on|off|true|false"),
    "transaction_read_only": ("on", "on|off|true|false"),
    "array_nulls": ("on", "on|true"),
    "backslash_quote": ("safe_encoding", "safe_encoding"),
    "quote_all_identifiers": ("off", "off|false"),
    "timezone_abbreviations": ("Default", "default"),
    "transform_null_equals": ("off", "off|false"),
    **dict.fromkeys(("lc_monetary", "lc_numeric", "lc_time"), ("C", r"(c|posix)(\.utf-?8)?")),
}
"""The only value of a setting, and a pattern of the values that a client may ask for."""
_DEFAULTS = {
    "statement_timeout": "0",
    "default_transaction_isolation": "repeatable read",
    "transaction_isolation": "repeatable read",
    # Clients set the following by habit. They have no effect here.
    "application_name": "",
    "client_min_messages": "notice",
    "extra_float_digits": "1",
    "idle_in_transaction_session_timeout": "0",
    "jit": "off",
    "lock_timeout": "0",
}
_HARMLESS = re.compile(
    r"""
    # The planner and its resources
    enable_(\w*(scan|join|sort|agg|aggregate|append|hash|merge|pruning)|nestloop|material|memoize)
    | geqo(_\w+)? | jit_\w+ | \w+_cost | \w+_collapse_limit | cursor_tuple_fraction | constraint_exclusion
    | plan_cache_mode | default_statistics_target | effective_cache_size | \w+_io_concurrency | synchronize_seqscans
    | (maintenance_|logical_decoding_)?work_mem | hash_mem_multiplier | temp_(buffers|file_limit|tablespaces)
    | (max|min)_parallel_\w+ | parallel_leader_participation | force_parallel_mode | max_stack_depth
    # Connections, locks and messages
    | tcp_\w+ | client_connection_check_interval | (idle_session|transaction|deadlock)_timeout
    | log_(min_\w+|statement\w*|duration|error_verbosity|lock_waits|temp_files|parameter_\w+|\w+_(stats|rate))
    | debug_(print_\w+|pretty_print) | (trace|track)_\w+ | compute_query_id | lc_messages | escape_string_warning
    # Writing, and features that do not exist here
    | synchronous_commit | commit_(delay|siblings) | wal_compression | vacuum_\w+ | check_function_bodies
    | default_(tablespace|table_access_method|toast_compression|text_search_config) | password_encryption
    | (default_)?transaction_deferrable | session_replication_role | row_security | xml(binary|option)
    | gin_\w+ | lo_compat_privileges
    """,
    re.VERBOSE,
)
"""PostgreSQL's settings that cannot change a result here. They are stored for SHOW, and have no effect."""
_REPORTED = (
    "application_name", "client_encoding", "datestyle", "integer_datetimes", "intervalstyle", "is_superuser",
    "server_encoding", "server_version", "session_authorization", "standard_conforming_strings", "timezone",
    "default_transaction_read_only",
)  # fmt: skip
"""The settings that a client is told at the start and after each change."""
_DISPLAY_NAMES = {name.lower(): name for name in ("DateStyle", "IntervalStyle", "TimeZone")}
_DURATION = re.compile(r"([0-9]{1,10}) *(ms|s|min|h|d|)")
"""PostgreSQL accepts only some of our notations."""
_OFFSET = re.compile(r"(gmt|utc|)([+-]?)([0-9]{1,2})(:00|)", re.IGNORECASE)


class Dialect(StrEnum):
    """The meaning of a client's SQL where DuckDB and PostgreSQL differ."""

    DUCKDB = "duckdb"
    POSTGRESQL = "postgresql"

    @property
    def schema(self) -> str:
        """The schema in which the catalog lists the lake's tables. A query may name either."""
        return "public" if self is Dialect.POSTGRESQL else "main"


def get_display_name(name: str) -> str:
    """Return PostgreSQL's spelling of a lower-case setting name."""
    return _DISPLAY_NAMES.get(name, name)


@dataclass(frozen=True, slots=True)
class SettingChanges:
    """The values from SET, and those from SET LOCAL. The mappings are never modified, so a savepoint can keep them."""

    session: Mapping[str, str]
    local: Mapping[str, str]


class SessionSettings:
    """The settings of `user`, by lower-case name. Raises PostgresError if one from the `startup` message is invalid.

    The session starts in `timezone`, unless `startup` has another.
    """

    def __init__(
        self, user: str, startup: Mapping[str, str], dialect: Dialect = Dialect.POSTGRESQL, timezone: str = "UTC"
    ) -> None:
        self.dialect = dialect
        self.changes = self._committed = SettingChanges({}, {})
        self._reported: dict[str, str] = {}
        self._initial = _CONSTANTS | _DEFAULTS | {name: value for name, (value, _) in _SINGLE_VALUES.items()}
        self._initial["session_authorization"] = user
        self._initial["search_path"] = dialect.schema
        self._initial["timezone"] = timezone
        for name, value in startup.items():
            self._initial[name.lower()] = self._check(name.lower(), value)

    @property
    def values(self) -> dict[str, str]:
        values = {**self._initial, **self.changes.session}
        values["transaction_isolation"] = values["default_transaction_isolation"]
        return {**values, **self.changes.local}

    @property
    def reset_values(self) -> Mapping[str, str]:
        """The values that the session started with, and that RESET restores."""
        return self._initial

    @property
    def timezone(self) -> str:
        return self.values["timezone"]

    @property
    def statement_timeout_s(self) -> float:
        """The client's own time limit, or 0 if it has none."""
        return _parse_duration_s(self.values["statement_timeout"])

    def get(self, name: str) -> str:
        if name not in self.values and not _HARMLESS.fullmatch(name):
            raise _build_unknown_error(name)
        return self.values.get(name, "")

    def set(self, name: str, value: str | None, *, is_local: bool = False) -> None:
        """Change a setting. None restores the value that the session started with."""
        if value is None and name not in self._initial:
            value = ""
        value = self._initial[name] if value is None else self._check(name, value)
        session = self.changes.session
        local = self.changes.local
        if is_local or name == "transaction_isolation":
            self.changes = SettingChanges(session, {**local, name: value})
        else:
            self.changes = SettingChanges({**session, name: value}, {key: local[key] for key in local if key != name})

    def reset_all(self) -> None:
        self.changes = SettingChanges({}, {})

    def end_transaction(self, *, commit: bool) -> None:
        self.changes = self._committed = SettingChanges(self.changes.session, {}) if commit else self._committed

    def take_unreported(self) -> dict[str, str]:
        """Return the values that the client must be told and does not know yet."""
        values = self.values
        changed = {name: values[name] for name in _REPORTED if self._reported.get(name) != values[name]}
        self._reported |= changed
        return {get_display_name(name): value for name, value in changed.items()}

    def _check(self, name: str, value: str) -> str:
        """Return the value that the setting gets if a client asks for `value`."""
        if (length := max(len(name), len(value))) > CHARACTERS_MAX:
            raise LimitError("a setting's length", length, CHARACTERS_MAX, "shorten it")
        if name in _CONSTANTS or name == "session_authorization":
            raise PostgresError("55P02", f'parameter "{name}" cannot be changed')
        if name in _SINGLE_VALUES:
            only, pattern = _SINGLE_VALUES[name]
            if re.fullmatch(pattern, value, re.IGNORECASE) is None:
                raise PostgresError("0A000", f"{name} cannot be {quote_value(value)}; only {only} is supported")
            return only
        if name not in self.values:
            # A name with a dot is the application's own.
            if "." not in name and not _HARMLESS.fullmatch(name):
                raise _build_unknown_error(name)
            if len(self.values) >= SETTINGS_MAX:
                raise LimitError("the number of settings", SETTINGS_MAX + 1, SETTINGS_MAX, "run RESET ALL")
        if name == "statement_timeout":
            _parse_duration_s(value)
        return _parse_timezone(value) if name == "timezone" else value


def _build_unknown_error(name: str) -> PostgresError:
    return PostgresError("42704", f"unrecognized configuration parameter {quote_value(name)}")


def _parse_duration_s(text: str) -> float:
    if not _DURATION.fullmatch(text):
        raise PostgresError("22023", f"invalid statement_timeout {quote_value(text)}; write it like 5000 or '5s'")
    return parse_duration_seconds(text, default_unit="ms")


def _parse_timezone(text: str) -> str:
    """Return the IANA name of a zone, which may also be given as an offset of whole hours."""
    name = text
    if match := _OFFSET.fullmatch(text):
        prefix, sign, hours, minutes = match.groups()
        # A plain number counts east of Greenwich. The other forms are POSIX's, which count west, as Etc/GMT does.
        is_west = (sign != "-") == bool(prefix or minutes)
        posix_sign = "+" if is_west else "-"
        name = f"Etc/GMT{posix_sign}{int(hours)}" if int(hours) else "UTC"
    try:
        return check_timezone(name)
    except RejectError:
        raise PostgresError(
            "22023", f"invalid TimeZone {quote_value(text)}; use a name such as 'Europe/Berlin'"
        ) from None
