"""Upload, preview and import files on the import page."""
