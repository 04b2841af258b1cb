"""The status of each kind of service, as its writer and all readers share it. See docs/internals/status.md."""
