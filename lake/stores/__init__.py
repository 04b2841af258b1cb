"""Storage backends for a lake: a local directory (`storage`) or an S3-compatible bucket (`object_store`)."""
