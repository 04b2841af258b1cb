"""The tables of `pg_catalog` and `information_schema` that clients read, as views over those of `contents.py`.

They have the columns that clients ask for, with the meanings of PostgreSQL 14. Tables of things that a lake does not
have, such as indexes and constraints, are empty. No view has a name that a table of the lake is likely to have, so a
query that is sent here by mistake fails.
"""

# ruff: noqa: S608 - The SQL is constant.

CATALOG_OID = 11
MAIN_OID = 2200
_LAKE_SCHEMA = f'(SELECT min("schema name") FROM "schema rows" WHERE "schema oid" = {MAIN_OID})'
_OWNER_OID = 10
_NO_LIST = "NULL::VARCHAR[]"


def _make_empty(numbers: str = "", texts: str = "", flags: str = "", lists: str = "") -> str:
    """Return a SELECT without rows. Each argument has the names of the columns of one type."""
    groups = {"INTEGER": numbers, "VARCHAR": texts, "BOOLEAN": flags, "INTEGER[]": lists}
    columns = [f'NULL::{kind} AS "{name}"' for kind, names in groups.items() for name in names.split()]
    return f"SELECT {', '.join(columns)} WHERE false"


def _fill(value: str, names: str) -> str:
    """Return the items of a SELECT that give each of the columns `names` the same value."""
    return ", ".join(f"{value} AS {name}" for name in names.split())


_FILLED_VIEWS = {
    "pg_namespace": f"""SELECT "schema oid" AS oid, "schema name" AS nspname, {_OWNER_OID} AS nspowner,
        {_NO_LIST} AS nspacl FROM "schema rows" """,
    "pg_class": f"""SELECT "table oid" AS oid, "table name" AS relname, {MAIN_OID} AS relnamespace,
        {_OWNER_OID} AS relowner, "table kind" AS relkind, "table width"::SMALLINT AS relnatts,
        -1::FLOAT AS reltuples, 'p' AS relpersistence, 'd' AS relreplident, true AS relispopulated,
        {_fill("0", "reltype reloftype relam relfilenode reltablespace relpages reltoastrelid relchecks")},
        {_fill("false", "relhasindex relisshared relhasrules relhastriggers relhassubclass relispartition")},
        {_fill("false", "relrowsecurity relforcerowsecurity")}, {_fill(_NO_LIST, "relacl reloptions")},
        NULL::VARCHAR AS relpartbound FROM "table rows" """,
    "pg_type": f"""SELECT "type oid" AS oid, "type name" AS typname, {CATALOG_OID} AS typnamespace,
        {_OWNER_OID} AS typowner, "type size"::SMALLINT AS typlen, "type size" IN (1, 2, 4, 8) AS typbyval,
        'b' AS typtype, "type category" AS typcategory, true AS typisdefined, ',' AS typdelim, 'i' AS typalign,
        'p' AS typstorage, -1 AS typtypmod, "type prefix" || 'in' AS typinput, "type prefix" || 'out' AS typoutput,
        "type prefix" || 'recv' AS typreceive, "type prefix" || 'send' AS typsend,
        {_fill("'-'", "typmodin typmodout typanalyze")}, {_fill("false", "typispreferred typnotnull")},
        "type element" AS typelem, "type array" AS typarray, {_fill("0", "typrelid typbasetype typndims typcollation")},
        {_fill("NULL::VARCHAR", "typdefaultbin typdefault")}, {_NO_LIST} AS typacl FROM "type rows" """,
    "pg_attribute": f"""SELECT "column table" AS attrelid, "column name" AS attname, "column type" AS atttypid,
        "type size"::SMALLINT AS attlen, "column position"::SMALLINT AS attnum, "column modifier" AS atttypmod,
        -1 AS attstattarget, 'p' AS attstorage, 'i' AS attalign, true AS attislocal,
        {_fill("0", "attndims attinhcount attcollation")}, {_fill("''", "attidentity attgenerated attcompression")},
        {_fill("false", "attnotnull atthasdef atthasmissing attisdropped")},
        {_fill(_NO_LIST, "attacl attoptions attfdwoptions")}
        FROM "column rows" JOIN "type rows" ON "type oid" = "column type" """,
    # Npgsql, the driver of Power BI and Excel, joins this on `typreceive`, which is a name here.
    "pg_proc": f"""SELECT typreceive AS oid, typreceive AS proname, {CATALOG_OID} AS pronamespace,
        {_OWNER_OID} AS proowner, 'f' AS prokind, pg_type.oid AS prorettype, false AS proretset, 0 AS pronargs,
        {_fill("NULL::INTEGER[]", "proargtypes proallargtypes")}, {_fill(_NO_LIST, "proargnames proargmodes")}
        FROM pg_type QUALIFY pg_type.oid = min(pg_type.oid) OVER (PARTITION BY typreceive)""",
    "pg_database": f"""SELECT 1 AS oid, 'memory' AS datname, {_OWNER_OID} AS datdba, 6 AS encoding, 'C' AS datcollate,
        'C' AS datctype, false AS datistemplate, true AS datallowconn, -1 AS datconnlimit, 0 AS dattablespace,
        {_NO_LIST} AS datacl""",
    "pg_roles": f"""SELECT {_OWNER_OID} AS oid, 'edgewater' AS rolname, -1 AS rolconnlimit,
        {_fill("false", "rolsuper rolinherit rolcreaterole rolcreatedb rolcanlogin rolreplication rolbypassrls")}""",
    "pg_user": "SELECT rolname AS usename, oid AS usesysid, false AS usecreatedb, false AS usesuper FROM pg_roles",
    "pg_settings": """SELECT "setting name" AS name, "setting value" AS setting, "setting reset" AS reset_val,
        NULL::VARCHAR AS unit, 'string' AS vartype FROM "setting rows" """,
    "pg_tables": f"""SELECT {_LAKE_SCHEMA} AS schemaname, relname AS tablename, 'edgewater' AS tableowner,
        NULL::VARCHAR AS tablespace, {_fill("false", "hasindexes hasrules hastriggers rowsecurity")}
        FROM pg_class WHERE relkind = 'r'""",
    "pg_views": f"""SELECT {_LAKE_SCHEMA} AS schemaname, relname AS viewname, 'edgewater' AS viewowner,
        NULL::VARCHAR AS definition FROM pg_class WHERE relkind = 'v'""",
    "information_schema.schemata": """SELECT 'memory' AS catalog_name, nspname AS schema_name,
        'edgewater' AS schema_owner FROM pg_namespace""",
    "information_schema.tables": f"""SELECT 'memory' AS table_catalog, {_LAKE_SCHEMA} AS table_schema,
        relname AS table_name,
        CASE relkind WHEN 'v' THEN 'VIEW' ELSE 'BASE TABLE' END AS table_type, 'NO' AS is_insertable_into,
        'NO' AS is_typed FROM pg_class""",
    "information_schema.views": f"""SELECT 'memory' AS table_catalog, {_LAKE_SCHEMA} AS table_schema,
        viewname AS table_name, definition AS view_definition, 'NONE' AS check_option, 'NO' AS is_updatable
        FROM pg_views""",
    "information_schema.columns": f"""SELECT 'memory' AS table_catalog, {_LAKE_SCHEMA} AS table_schema,
        "table name" AS table_name, "column name" AS column_name, "column position" AS ordinal_position,
        'YES' AS is_nullable, "type sql" AS data_type,
        CASE "type name" WHEN 'int2' THEN 16 WHEN 'int4' THEN 32 WHEN 'int8' THEN 64 WHEN 'float4' THEN 24
            WHEN 'float8' THEN 53 WHEN 'numeric' THEN (nullif("column modifier", -1) - 4) >> 16
            END AS numeric_precision,
        CASE WHEN "type name" = 'numeric' THEN 10 WHEN "type category" = 'N' THEN 2 END AS numeric_precision_radix,
        CASE WHEN "type name" = 'numeric' THEN (nullif("column modifier", -1) - 4) & 65535
            WHEN "type name" IN ('int2', 'int4', 'int8') THEN 0 END AS numeric_scale,
        CASE WHEN "type name" = 'date' THEN 0 WHEN "type category" IN ('D', 'T') THEN 6 END AS datetime_precision,
        'memory' AS udt_catalog, 'pg_catalog' AS udt_schema, "type name" AS udt_name, 'NEVER' AS is_generated,
        {_fill("'NO'", "is_identity is_updatable")},
        {_fill("NULL::INTEGER", "character_maximum_length character_octet_length")},
        {_fill("NULL::VARCHAR", "column_default collation_catalog collation_name domain_name generation_expression")},
        {_fill("NULL::VARCHAR", "character_set_catalog character_set_schema character_set_name")}
        FROM "column rows" JOIN "table rows" ON "table oid" = "column table"
        JOIN "type rows" ON "type oid" = "column type" ORDER BY table_name, ordinal_position""",
    "information_schema.character_sets": "SELECT 'UTF8' AS character_set_name",
}

_CONSTRAINT = "constraint_catalog constraint_schema constraint_name"
_TABLE = "table_catalog table_schema table_name"
_EMPTY_VIEWS = {
    "pg_am": _make_empty("oid", "amname amhandler amtype"),
    "pg_attrdef": _make_empty("oid adrelid adnum", "adbin"),
    "pg_collation": _make_empty("oid collnamespace collowner collencoding", "collname collcollate collctype"),
    "pg_constraint": _make_empty(
        "oid connamespace conrelid contypid conindid conparentid confrelid coninhcount",
        "conname contype confupdtype confdeltype confmatchtype conbin",
        "condeferrable condeferred convalidated conislocal connoinherit",
        "conkey confkey",
    ),
    "pg_depend": _make_empty("classid objid objsubid refclassid refobjid refobjsubid", "deptype"),
    "pg_description": _make_empty("objoid classoid objsubid", "description"),
    "pg_enum": _make_empty("oid enumtypid enumsortorder", "enumlabel"),
    "pg_extension": _make_empty("oid extowner extnamespace", "extname extversion"),
    "pg_index": _make_empty(
        "indexrelid indrelid indnatts indnkeyatts",
        "indexprs indpred",
        "indisunique indisprimary indisexclusion indimmediate indisclustered indisvalid indisready indisreplident",
        "indkey indcollation indclass indoption",
    ),
    "pg_indexes": _make_empty(texts="schemaname tablename indexname tablespace indexdef"),
    "pg_inherits": _make_empty("inhrelid inhparent inhseqno"),
    "pg_matviews": _make_empty(texts="schemaname matviewname matviewowner definition"),
    "pg_opclass": _make_empty("oid opcmethod opcnamespace opcintype", "opcname", "opcdefault"),
    "pg_policies": _make_empty(texts="schemaname tablename policyname"),
    "pg_range": _make_empty("rngtypid rngsubtype rngmultitypid"),
    "pg_rewrite": _make_empty("oid ev_class", "rulename"),
    "pg_sequence": _make_empty("seqrelid seqtypid seqstart seqincrement seqmax seqmin seqcache", flags="seqcycle"),
    "pg_sequences": _make_empty(texts="schemaname sequencename"),
    "pg_shdescription": _make_empty("objoid classoid", "description"),
    "pg_stat_user_tables": _make_empty("relid n_live_tup", "schemaname relname"),
    "pg_tablespace": _make_empty("oid spcowner", "spcname"),
    "pg_trigger": _make_empty("oid tgrelid tgconstraint tgconstrrelid", "tgname tgfoid", "tgisinternal"),
    "information_schema.table_constraints": _make_empty(texts=f"{_CONSTRAINT} {_TABLE} constraint_type"),
    "information_schema.key_column_usage": _make_empty("ordinal_position", f"{_CONSTRAINT} {_TABLE} column_name"),
    "information_schema.referential_constraints": _make_empty(
        texts=f"{_CONSTRAINT} unique_constraint_catalog unique_constraint_schema unique_constraint_name"
    ),
}

VIEWS = _FILLED_VIEWS | _EMPTY_VIEWS
"""The SELECT of each view by name, each after the views that it reads."""
