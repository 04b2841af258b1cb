"""Follow the manual's steps for a Compose lake that is in MinIO, with only the object store running."""

import pytest

from tests.support.required import requires
from tests.support.services.compose_project import run_compose_project
from tests.support.wait import DEADLINE_S, until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(30 * DEADLINE_S)]

WITH_MINIO = ("-f", "compose.yaml", "-f", "compose.minio.yaml")
ADD_ROW = """
import edgewater, pyarrow
with edgewater.open("s3://edgewater/lake", create=True) as lake:
    lake.commit({"numbers": pyarrow.table({"number": [1]})})
    print("rows:", len(lake.query("FROM numbers")))
"""


def test_lake_in_minio_stays_readable_and_moves_to_seaweedfs(tmp_path):
    for part in ("podman", "kafka", "minio", "seaweedfs"):
        requires(part)
    with run_compose_project(tmp_path / "project", start=False) as project:

        def compose(*arguments):
            done = project.compose(*arguments)
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout

        def add_row(*files):
            compose(*files, "up", "--detach", "--no-build", "s3")
            project.wait_until_healthy("s3")
            output = compose("run", "--rm", "--no-deps", "-T", "--entrypoint", "python", "worker-1", "-c", ADD_ROW)
            compose("down")
            return output

        def assert_refused(message, *files):
            compose(*files, "up", "--detach", "--no-build", "s3")
            until(lambda: message in project["s3"].logs(), what=message, poll_s=1)
            compose("down")

        assert "rows: 1" in add_row(*WITH_MINIO)
        assert_refused("has a lake in MinIO's format")
        assert "rows: 2" in add_row(*WITH_MINIO)
        assert "Copied and verified" in compose("-f", "copy-lake.yaml", "run", "--rm", "-T", "copy")
        compose("-f", "copy-lake.yaml", "down")
        assert "rows: 3" in add_row()
        assert_refused("The current lake is in the volume seaweedfs", *WITH_MINIO)
