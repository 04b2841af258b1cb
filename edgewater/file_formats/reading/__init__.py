"""Read a file's cells, and convert them to readings according to a plan.

    compression -> encodings -> rows of CSV, JSON, sheets or Parquet -> blocks -> reader (times and numbers)

Nothing here imports `planning`.
"""
