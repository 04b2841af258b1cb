"""Download PySpark and Delta's jars into the cache."""

from . import missing_spark

if __name__ == "__main__":
    print(missing_spark() or "PySpark and Delta's jars are there")
