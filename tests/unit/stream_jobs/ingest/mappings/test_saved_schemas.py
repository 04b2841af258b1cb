"""Test that a saved schema file reloads its mapping."""

from contextlib import closing

from stream_jobs.ingest.mappings.reloader import MappingReloader
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings


def test_saved_schema_file_replaces_the_mapping_unless_it_is_invalid(tmp_path):
    schema = tmp_path / "level.avsc"
    schema.write_text('"long"')
    (tmp_path / "m.toml").write_text(
        '[[mappings]]\nname = "m"\npreset = "number"\nformat = "avro"\nschema = "level.avsc"'
    )
    reloader = MappingReloader(tmp_path / "m.toml")
    service = MappingService(MappingSettings(), reloader.mappings)

    with closing(service._log_writer):
        for start_s, text in ((0, '"double"'), (2, "{")):
            schema.write_text(text)
            for now_s in (start_s, start_s + 1):
                reloader.tick(service._sources, now_s)
            assert service._sources.mappings[0].schema.content == b'"double"'
