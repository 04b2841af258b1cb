"""Track which devices are online and when each was last seen."""
