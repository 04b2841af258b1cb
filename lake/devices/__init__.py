"""Information about devices in the lake: the registry, last contact and completeness."""
