# Copy the lake from MinIO's volume to that of SeaweedFS, while the stack is down; see docs/upgrade.md.
name: edgewater

x-keys: &keys
  AWS_REGION: us-east-1
  AWS_ACCESS_KEY_ID: edgewater
  AWS_SECRET_ACCESS_KEY: ${S3_SECRET:-internal-network-only}

x-service: &service
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  networks: [copying]
  environment: *keys

services:
  source:
    <<: *service
    image: ${MINIO_IMAGE:-quay.io/minio/minio:RELEASE.2025-09-07T16-13-09Z}
    entrypoint: [sh, /start/minio.sh]
    volumes: ["./start:/start:ro,z", "s3:/data"]

  target:
    <<: *service
    image: ${SEAWEEDFS_IMAGE:-docker.io/chrislusf/seaweedfs:4.18}
    working_dir: /seaweedfs
    entrypoint: [sh, /start/seaweedfs.sh]
    environment:
      <<: *keys
      COPYING: "true"
    volumes: ["./start:/start:ro,z", "seaweedfs:/seaweedfs"]

  copy:
    <<: *service
    image: ${EDGEWATER_IMAGE:-localhost/edgewater}
    user: "0:0"  # the owner of the volume
    working_dir: /
    entrypoint: [python, /start/copy_lake.py, "http://source:9000", "http://target:9000", /seaweedfs]
    volumes: ["./start:/start:ro,z", "seaweedfs:/seaweedfs"]
    depends_on: [source, target]

networks:
  copying: {internal: true}

volumes:
  s3:
  seaweedfs:
