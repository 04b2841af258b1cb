apiVersion: v2
name: edgewater
description: Edgewater's services, for an existing Kafka cluster, MQTT broker and S3 bucket
type: application
version: 0.11.0
appVersion: 0.11.0
kubeVersion: ">=1.27.0-0"
