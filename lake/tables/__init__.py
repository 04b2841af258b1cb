"""The files of the lake's tables.

`schema` and `aggregate` define their content, `parquet_writer` and `staging` write durable Parquet files before a
commit refers to them, and `delta` writes the Delta log.
"""
