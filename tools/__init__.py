"""Programs that build and check this repository. They are not part of the wheel."""
