"""The files of the lake's tables.

`schema` and `aggregate` define their content, `parquet_writer` and `staging` write durable Parquet files before a
commit refers to them, `delta` writes the Delta log, and `delta_files` reads it. Both use deltalake through
`delta_handle`.
"""
