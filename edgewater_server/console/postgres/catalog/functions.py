"""PostgreSQL's catalog functions, as DuckDB macros. DuckDB has some more itself, such as `pg_table_is_visible`.

A column of a subquery would hide an argument's column of the same name. The subqueries therefore read only the base
tables of `contents.py`, whose column names contain a space.
"""

USER_KEYWORDS = ("current_user", "session_user", "current_role", "user")
OBJECT_TYPES = ("regclass", "regnamespace", "regproc", "regtype")


def _look_up(kind: str, wanted: str, condition: str) -> str:
    return f'(SELECT min("{kind} {wanted}") FROM "{kind} rows" WHERE {condition})'  # noqa: S608 - constants


def _find_oid(kind: str, name_columns: str) -> str:
    """Return the body of a macro that accepts an OID or a name, like a cast to `regclass`."""
    by_name = _look_up(kind, "oid", f"parse_ident(x::VARCHAR)[-1] IN ({name_columns})")
    return f"coalesce(TRY_CAST(x AS INTEGER), {by_name})"


# Every user may read everything and change nothing.
_PRIVILEGE = "regexp_matches(coalesce(c, b), 'select|usage|connect', 'i')"
_RESERVED_WORDS = (
    "all analyse analyze and anti any array as asc asof asymmetric at authorization binary both by case cast check "
    "collate collation column columns concurrently constraint create cross default deferrable desc describe distinct "
    "do else end except false fetch for foreign freeze from full generated glob group having ilike in initially inner "
    "intersect into is isnull join lambda lateral leading left like limit map natural not notnull null offset on only "
    "or order outer overlaps pivot pivot_longer pivot_wider placing positional primary qualify references returning "
    "right select semi show similar some struct summarize symmetric table tablesample then to trailing true try_cast "
    "tuple union unique unpack unpivot using variadic verbose when where window with "
)
_NO_TEXT = "NULL::VARCHAR"
_VERSION = _look_up("setting", "value", "\"setting name\" = 'server_version'")

_SERVER_MACROS = {
    "version()": f"'PostgreSQL ' || {_VERSION} || ' on Edgewater, read-only, with the SQL dialect of DuckDB'",
    "current_schemas(implicit, lake)": "CASE WHEN implicit THEN ['pg_catalog', lake] ELSE [lake] END",
    "pg_is_in_recovery()": "false",
    "pg_advisory_unlock_all()": "''",  # asyncpg's pool calls this whenever a connection is returned.
    "pg_backend_pid()": "NULL::INTEGER",  # Superset asks before each query. A session has no process to terminate.
    # asyncpg does this before it looks up the type of a list. The setting has no effect here.
    "set_config(name, setting, is_local)": """CASE WHEN name = 'jit' AND setting = 'off' THEN setting
        ELSE error('set_config() is supported only on its own and with constants; use SET') END""",
    "pg_client_encoding()": "'UTF8'",
    "pg_encoding_to_char(x)": "'UTF8'",
    "pg_get_userbyid(x)": "'edgewater'",
    "quote_ident(x)": f"""CASE WHEN regexp_full_match(x, '[a-z_][a-z0-9_]*')
        AND NOT contains(' {_RESERVED_WORDS}', ' ' || x || ' ') THEN x ELSE '"' || replace(x, '"', '""') || '"' END""",
    "parse_ident(x)": """[CASE WHEN part[1] = '"' THEN replace(part[2:-2], '""', '"') ELSE lower(trim(part)) END
        FOR part IN regexp_extract_all(x, '"(?:[^"]|"")*"|[^."]+')]""",
    "to_regclass(x)": _find_oid("table", '"table name"'),
    "to_regtype(x)": _find_oid("type", '"type name", "type sql"'),
    "to_regnamespace(x)": _find_oid("schema", '"schema name"'),
    "format_type(x, modifier)": _look_up("type", "sql", '"type oid" = x')
    + """ || CASE WHEN x = 1700 AND modifier >= 4
        THEN '(' || ((modifier - 4) >> 16) || ',' || ((modifier - 4) & 65535) || ')' ELSE '' END""",
    "has_table_privilege(a, b, c := NULL)": _PRIVILEGE,
    "has_any_column_privilege(a, b, c := NULL)": _PRIVILEGE,
    "has_schema_privilege(a, b, c := NULL)": _PRIVILEGE,
    "has_database_privilege(a, b, c := NULL)": _PRIVILEGE,
    # There are no comments, defaults, indexes, constraints, functions or partitions to describe. Sizes are unknown.
    "obj_description(a, b := NULL)": _NO_TEXT,
    "col_description(a, b)": _NO_TEXT,
    "shobj_description(a, b)": _NO_TEXT,
    "pg_get_expr(a, b, c := NULL)": _NO_TEXT,
    "pg_get_indexdef(a, b := NULL, c := NULL)": _NO_TEXT,
    "pg_get_constraintdef(a, b := NULL)": _NO_TEXT,
    "pg_get_viewdef(a, b := NULL)": _NO_TEXT,
    "pg_get_ruledef(a, b := NULL)": _NO_TEXT,
    "pg_get_function_result(a)": _NO_TEXT,
    "pg_get_partkeydef(a)": _NO_TEXT,
    "pg_get_serial_sequence(a, b)": _NO_TEXT,
    "pg_tablespace_location(a)": _NO_TEXT,
    "pg_table_size(a)": "NULL::BIGINT",
    "pg_relation_size(a)": "NULL::BIGINT",
    "pg_total_relation_size(a)": "NULL::BIGINT",
    "pg_stat_get_numscans(a)": "NULL::BIGINT",
    "pg_get_keywords()": "TABLE SELECT keyword_name AS word FROM duckdb_keywords()",
}
_OTHER_MACROS = {
    "array_lower(x, dimension)": "CASE WHEN len(x) > 0 THEN 1 END",
    "array_upper(x, dimension := 1)": "nullif(len(x), 0)",
    "_pg_expandarray(items)": "unnest(list_transform(items, lambda item, place: {'x': item, 'n': place}))",
    # The others are called only by rewritten queries.
    "name_of_regclass(x)": "quote_ident(" + _look_up("table", "name", '"table oid" = x') + ")",
    "name_of_regtype(x)": "format_type(x, -1)",
    "name_of_regnamespace(x)": _look_up("schema", "name", '"schema oid" = x'),
    "regexp_differs(x, pattern)": "NOT regexp_matches(x, pattern)",
    "parse_array(x)": """[trim(item, ' "') FOR item IN string_split(x[2:-2], ',') IF item <> '']""",
    "find_setting(names, settings, x, missing_ok := false)": """coalesce(settings[list_position(names, lower(x))],
        CASE WHEN NOT missing_ok THEN error('there is no setting ' || x) END)""",
    # Each piece but the first begins with the letter after a `%`. Quoting every %I is harmless.
    "format_like_postgres(pattern, items)": """array_to_string(list_transform(string_split(pattern, '%'),
        lambda piece, place: CASE WHEN place = 1 THEN piece ELSE CASE piece[1]
            WHEN 's' THEN coalesce(items[place - 1]::VARCHAR, '')
            WHEN 'I' THEN '"' || replace(items[place - 1]::VARCHAR, '"', '""') || '"'
            ELSE error('format() supports only %s and %I here') END || piece[2:] END), '')""",
}

SERVER_FUNCTIONS = ("current_setting", *(signature.partition("(")[0] for signature in _SERVER_MACROS))
"""The functions that make a query without tables a catalog query."""
MACRO_NAMES = frozenset(signature.partition("(")[0] for signature in _SERVER_MACROS | _OTHER_MACROS)
MACROS = tuple(f"CREATE MACRO {signature} AS {body}" for signature, body in (_SERVER_MACROS | _OTHER_MACROS).items())
