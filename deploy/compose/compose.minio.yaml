# Keep the lake in MinIO, where Edgewater 0.2 put it; see docs/upgrade.md.
#
#   docker compose -f compose.yaml -f compose.minio.yaml up --detach
services:
  s3:
    image: ${MINIO_IMAGE:-quay.io/minio/minio:RELEASE.2025-09-07T16-13-09Z}
    entrypoint: [sh, /start/minio.sh]
    volumes:
      - s3:/data
      - seaweedfs:/seaweedfs:ro
    healthcheck:
      test: bash -c "exec 3<>/dev/tcp/127.0.0.1/9000"
