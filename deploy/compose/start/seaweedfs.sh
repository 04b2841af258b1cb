# Run SeaweedFS with the bucket `edgewater`. Only its S3 service listens beyond loopback.
# Further arguments go to `weed server`.
set -eu
data=${DATA_DIR:-/seaweedfs}
minio=${MINIO_DIR:-/minio}
master_port=${MASTER_PORT:-9333}
master_grpc_port=${MASTER_GRPC_PORT:-19333}
rm -f "$data/ready"

# The file `in-use` says that this volume has the current lake. An unfinished copy does not have it.
if [ ! -e "$data/in-use" ] && [ "${COPYING:-}" != true ]; then
    if [ -e "$minio/edgewater/lake" ] || [ ! -x "$minio" ]; then
        echo "The volume s3 has a lake in MinIO's format, which SeaweedFS cannot read. Copy it with copy-lake.yaml," \
            "or keep MinIO with compose.minio.yaml; see docs/upgrade.md." >&2
        exit 1
    fi
    touch "$data/in-use"
fi

# SeaweedFS acknowledges S3 writes without syncing them. With these attributes, the file system syncs each write.
mkdir -p "$data/store"
# The result is read back, because not every chattr reports a failure in its exit status.
if ! chattr +SD "$data/store" || ! lsattr -d "$data/store" | grep -q '^[^ ]*S'; then
    echo "warning: this file system has no synchronous folders, so a power cut can damage the lake." >&2
fi

create_bucket() {
    printf 's3.bucket.create -name edgewater\ns3.bucket.list\n' |
        weed shell -master "127.0.0.1:$master_port.$master_grpc_port" 2>&1 | grep -q ' edgewater[[:space:]]*size:'
}
(
    until create_bucket; do sleep 1; done
    touch "$data/ready"
) &

# The image has a settings file that names another folder for the metadata.
export WEED_LEVELDB2_ENABLED=true WEED_LEVELDB2_DIR="$data/store/filer"
# Grow by one volume at a time, so that a small disk is enough.
export WEED_MASTER_VOLUME_GROWTH_COPY_1=1
exec weed -logtostderr=true server -dir="$data/store" -ip=127.0.0.1 \
    -master.port="$master_port" -master.port.grpc="$master_grpc_port" -master.telemetry=false \
    -master.volumeSizeLimitMB=256 -volume.max=0 -volume.preStopSeconds=0 \
    -s3 -s3.ip.bind=0.0.0.0 -s3.port=9000 -s3.port.iceberg=0 -s3.iam=false "$@"
