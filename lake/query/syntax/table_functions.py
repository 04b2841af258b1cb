"""The table functions that a query may call. Any other is refused, also one that a later DuckDB adds.

A test fails when DuckDB has a table function or table macro that is in neither set.
"""

from lake.query.macros.definitions import WINDOW_MACROS

BINDS_SQL = "json_serialize_plan"
"""The only scalar function that opens tables and files: the plan of the SQL in its argument has their columns."""

TABLELESS_FUNCTIONS = frozenset(
    {"generate_series", "json_each", "json_tree", "range", "repeat", "repeat_row", "unnest"}
)
_MAKE_ROWS = "histogram histogram_values query query_table summary test_all_types test_vector_types"
# The lock-down of the instance decides which files these can open.
_READ_FILES = """
    glob parquet_bloom_probe parquet_file_metadata parquet_full_metadata parquet_kv_metadata parquet_metadata
    parquet_page_index parquet_scan parquet_schema read_blob read_csv read_csv_auto read_duckdb read_json read_json_auto
    read_json_objects read_json_objects_auto read_ndjson read_ndjson_auto read_ndjson_objects read_parquet
    read_single_csv_file read_single_json_file read_single_parquet_file read_text sniff_csv
"""
_DESCRIBE_INSTANCE = """
    duckdb_approx_database_count duckdb_available_metrics duckdb_columns duckdb_connection_count duckdb_constraints
    duckdb_coordinate_systems duckdb_databases duckdb_dependencies duckdb_dialects duckdb_eviction_queues
    duckdb_extension_repositories duckdb_extensions duckdb_external_file_cache duckdb_external_resource_types
    duckdb_external_resources duckdb_functions duckdb_grammar_extensions duckdb_indexes duckdb_keywords
    duckdb_live_query_metrics duckdb_log_contexts duckdb_logs duckdb_logs_parsed duckdb_memory duckdb_optimizers
    duckdb_prepared_statements duckdb_profiling_settings duckdb_schemas duckdb_secret_type_parameters
    duckdb_secret_types duckdb_secrets duckdb_sequences duckdb_settings duckdb_table_sample duckdb_tables
    duckdb_temporary_files duckdb_triggers duckdb_types duckdb_variables duckdb_views icu_calendar_names
    pg_timezone_names pragma_collations pragma_database_size pragma_metadata_info pragma_platform pragma_show
    pragma_storage_info pragma_table_info pragma_user_agent pragma_version which_secret
"""
_OWN_MACROS = (*WINDOW_MACROS, "mean_of", "pg_get_keywords")

_RUN_UNCHECKED_SQL = """
    create_external_resource deregister_external_resource destroy_external_resource json_execute_serialized_sql
    register_external_resource register_external_resource_type
"""
_CHANGE_INSTANCE = """
    add_grammar_extension checkpoint disable_logging disable_profiling enable_logging enable_profiling force_checkpoint
    remove_grammar_extension truncate_duckdb_logs
"""
_TAKE_POINTERS = "arrow_scan arrow_scan_dumb pandas_scan python_arrow_scan python_map_function seq_scan"

ALLOWED_TABLE_FUNCTIONS = TABLELESS_FUNCTIONS.union(
    f"{_MAKE_ROWS} {_READ_FILES} {_DESCRIBE_INSTANCE}".split(), _OWN_MACROS
)
REFUSED_TABLE_FUNCTIONS = frozenset(f"{_RUN_UNCHECKED_SQL} {_CHANGE_INSTANCE} {_TAKE_POINTERS}".split())
