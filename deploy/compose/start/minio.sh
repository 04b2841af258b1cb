# Run MinIO with the bucket `edgewater`, unless the lake has moved to SeaweedFS.
set -eu
if [ -e /seaweedfs/in-use ]; then
    echo "The current lake is in the volume seaweedfs. Start with compose.yaml alone; see docs/upgrade.md." >&2
    exit 1
fi

export MINIO_BROWSER=off MINIO_UPDATE=off
export MINIO_ROOT_USER="$AWS_ACCESS_KEY_ID" MINIO_ROOT_PASSWORD="$AWS_SECRET_ACCESS_KEY"
mkdir -p /data/edgewater
exec minio server --quiet --certs-dir /tmp/none /data
