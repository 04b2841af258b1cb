{{/* The prefix of all names. It leaves room for "-job-NAME", and for the suffixes that Kubernetes adds. */}}
{{- define "edgewater.name" -}}
{{- $name := ternary .Release.Name (printf "%s-edgewater" .Release.Name) (contains "edgewater" .Release.Name) -}}
{{- if gt (len $name) 36 -}}
{{- $name = printf "%s-%s" (trunc 29 $name | trimSuffix "-") (sha256sum $name | trunc 6) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{/* These two take a dict with `root` and `component`. */}}
{{- define "edgewater.selector" -}}
app.kubernetes.io/name: edgewater
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
app.kubernetes.io/component: {{ .component }}
{{- end }}

{{- define "edgewater.metadata" -}}
name: {{ include "edgewater.name" .root }}-{{ .component }}
namespace: {{ .root.Release.Namespace | quote }}
labels:
  {{- include "edgewater.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .root.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .root.Release.Service }}
{{- end }}

{{/* The variable `name` with the brokers' URL: from the service's own Secret, or else the common one. */}}
{{- define "edgewater.mqttVariable" -}}
- name: {{ .name }}
  {{- if .secret }}
  valueFrom: {secretKeyRef: {name: {{ .secret | quote }}, key: url}}
  {{- else }}
  value: {{ .root.Values.mqtt.url | quote }}
  {{- end }}
{{- end }}

{{/* The variables with which every service finds Kafka and the other services. */}}
{{- define "edgewater.commonVariables" -}}
- {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
- {name: EDGEWATER_HEALTH_ADDRESS, value: "0.0.0.0:9090"}
- {name: EDGEWATER_LOG_FORMAT, value: {{ .Values.logFormat }}}
- {name: EDGEWATER_KAFKA_CLIENT__BOOTSTRAP_SERVERS, value: {{ .Values.kafka.bootstrapServers | quote }}}
- {name: EDGEWATER_KAFKA_CLIENT__SECURITY_PROTOCOL, value: {{ .Values.kafka.securityProtocol }}}
{{- with .Values.kafka.credentialsSecret }}
- {name: EDGEWATER_KAFKA_CLIENT__SASL_MECHANISM, value: {{ $.Values.kafka.saslMechanism }}}
- {name: EDGEWATER_KAFKA_CLIENT__SASL_USERNAME, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: username}}}
- {name: EDGEWATER_KAFKA_CLIENT__SASL_PASSWORD_FILE, value: /secrets/kafka/password}
{{- end }}
{{- if .Values.kafka.caSecret }}
- {name: EDGEWATER_KAFKA_CLIENT__CA_FILE, value: /secrets/kafka-ca/ca.crt}
{{- end }}
{{- if .Values.kafka.identitySecret }}
- {name: EDGEWATER_KAFKA_CLIENT__IDENTITY, value: /secrets/kafka-identity}
{{- end }}
{{- if .Values.gateway.enabled }}
- {name: EDGEWATER_GATEWAY__URL, value: "https://{{ include "edgewater.name" . }}-gateway:8090"}
{{- end }}
{{- if .Values.controller.enabled }}
- {name: EDGEWATER_CONTROLLER__URL, value: "https://{{ include "edgewater.name" . }}-controller:8444"}
{{- end }}
{{- end }}

{{- define "edgewater.lakeVariables" -}}
- {name: EDGEWATER_WORKER__LAKE, value: {{ .Values.lake.url | quote }}}
- {name: AWS_REGION, value: {{ .Values.lake.region | quote }}}
{{- with .Values.lake.endpoint }}
- {name: AWS_ENDPOINT_URL, value: {{ quote . }}}
{{- end }}
{{- with .Values.lake.credentialsSecret }}
- {name: AWS_ACCESS_KEY_ID, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: AWS_ACCESS_KEY_ID}}}
- {name: AWS_SECRET_ACCESS_KEY, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: AWS_SECRET_ACCESS_KEY}}}
{{- end }}
{{- end }}
