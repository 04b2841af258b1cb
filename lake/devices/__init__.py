"""What the lake knows about devices: the registry, last contact and completeness."""
