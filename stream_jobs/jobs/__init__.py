"""The API for writing jobs (`Job`), the loader of job files, and the built-in default job."""
