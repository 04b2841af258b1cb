{{/*
The workload of one service, with its Service and its disruption budget. It takes a dict:

  root, component  the chart's context, and the service's name
  values           the service's section of the values
  kind             StatefulSet for stable names or at most one pod; Deployment is replaced sooner when a node is lost
  args             the command, to which the options that all services have are added
  usesLake         whether it gets the bucket's address and keys
  mqttVariable     the variable for the brokers' URL, if it uses them
  env              further variables
  secrets          further Secrets, by the folder at which each is mounted; empty names are skipped
  port             the port of its Service, if it has one
  postgresPort     a second port of its Service, for PostgreSQL's protocol
  job              the source of its job file, if it runs one
*/}}
{{- define "edgewater.workload" -}}
{{- $all := .root.Values }}
{{- $name := printf "%s-%s" (include "edgewater.name" .root) .component }}
{{- $replicas := hasKey .values "replicas" | ternary .values.replicas 1 | int }}
{{- $secrets := merge (dict) (.secrets | default dict) (dict
      "/secrets/kafka" $all.kafka.credentialsSecret
      "/secrets/kafka-ca" $all.kafka.caSecret
      "/secrets/kafka-identity" $all.kafka.identitySecret) }}
---
apiVersion: apps/v1
kind: {{ .kind }}
metadata:
  {{- include "edgewater.metadata" . | nindent 2 }}
spec:
  replicas: {{ $replicas }}
  {{- if eq .kind "StatefulSet" }}
  serviceName: {{ $name }}
  # Otherwise a pod that is not ready, for example while Kafka is down, would hold up the others.
  podManagementPolicy: Parallel
  {{- end }}
  selector:
    matchLabels:
      {{- include "edgewater.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "edgewater.selector" . | nindent 8 }}
      annotations:
        {{- $checksum := dict "checksum/files" (list $all.settings .job | toJson | sha256sum) }}
        {{- merge $checksum (.values.podAnnotations | default dict) $all.podAnnotations | toYaml | nindent 8 }}
    spec:
      # Kubernetes would add variables such as EDGEWATER_CONSOLE_PORT for each Service.
      enableServiceLinks: false
      automountServiceAccountToken: false
      {{- with $all.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with $all.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
        # Otherwise every start would make the private files on a volume readable by the group.
        fsGroupChangePolicy: OnRootMismatch
        {{- range $key, $id := $all.podSecurityContext }}
        {{ $key }}: {{ int64 $id }}
        {{- end }}
      {{- with .values.nodeSelector | default $all.nodeSelector }}
      nodeSelector: {{ toJson . }}
      {{- end }}
      {{- with .values.tolerations | default $all.tolerations }}
      tolerations: {{ toJson . }}
      {{- end }}
      {{- if hasKey .values "replicas" }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "edgewater.selector" . | nindent 14 }}
      {{- end }}
      containers:
        - name: edgewater
          image: {{ printf "%s:%s" $all.image.repository ($all.image.tag | default .root.Chart.AppVersion) | quote }}
          imagePullPolicy: {{ $all.image.pullPolicy }}
          args: {{ concat .args (list "--config" "/config/edgewater.toml" "--run-dir" "/data/edgewater-data/run") | toJson }}
          env:
            {{- include "edgewater.commonVariables" .root | nindent 12 }}
            {{- if .usesLake }}
            {{- include "edgewater.lakeVariables" .root | nindent 12 }}
            {{- end }}
            {{- with .mqttVariable }}
            {{- include "edgewater.mqttVariable" (dict "root" $.root "name" . "secret" $.values.mqttSecret) | nindent 12 }}
            {{- end }}
            {{- range $variable, $value := .env }}
            {{- if $value }}
            - {name: {{ $variable }}, value: {{ quote $value }}}
            {{- end }}
            {{- end }}
            {{- range concat $all.env (.values.env | default list) }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: health, containerPort: 9090}
            {{- with .port }}
            - {name: api, containerPort: {{ . }}}
            {{- end }}
            {{- with .postgresPort }}
            - {name: postgres, containerPort: {{ . }}}
            {{- end }}
          # A service is alive while it starts or waits for Kafka, so this only covers Python's own start.
          startupProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson .values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            # The image's working directory is its home too. Commands find /data/edgewater-data by default.
            - {name: home, mountPath: /data}
            - {name: data, mountPath: /data/edgewater-data}
            - {name: run, mountPath: /data/edgewater-data/run}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /config, readOnly: true}
            {{- if .job }}
            - {name: job, mountPath: /job, readOnly: true}
            {{- end }}
            {{- range $folder, $secret := $secrets }}
            {{- if $secret }}
            - {name: secret-{{ base $folder }}, mountPath: {{ $folder }}, readOnly: true}
            {{- end }}
            {{- end }}
      volumes:
        - {name: home, emptyDir: {}}
        {{- if not .values.storage }}
        - {name: data, emptyDir: {}}
        {{- end }}
        # Status files are rewritten twice a second.
        - {name: run, emptyDir: {medium: Memory}}
        - {name: tmp, emptyDir: {}}
        - name: config
          {{- if $all.settingsSecret }}
          secret: {secretName: {{ quote $all.settingsSecret }}}
          {{- else }}
          configMap: {name: {{ include "edgewater.name" .root }}-settings}
          {{- end }}
        {{- if .job }}
        - {name: job, configMap: {name: {{ $name }}}}
        {{- end }}
        {{- range $folder, $secret := $secrets }}
        {{- if $secret }}
        - {name: secret-{{ base $folder }}, secret: {secretName: {{ quote $secret }}, defaultMode: 0440}}
        {{- end }}
        {{- end }}
  {{- with .values.storage }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ .size }}}}
  {{- end }}
{{- if gt $replicas 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "edgewater.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  # All pods are unready while Kafka is down, which must not block the drain of a node.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "edgewater.selector" . | nindent 6 }}
{{- end }}
{{- if .port }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "edgewater.metadata" . | nindent 2 }}
  annotations: {{ toJson .values.service.annotations }}
spec:
  type: {{ .values.service.type }}
  # No other pod can answer for a single one, and it can at least say what it is waiting for.
  publishNotReadyAddresses: {{ eq $replicas 1 }}
  ports:
    - {name: api, port: {{ .port }}, targetPort: api}
    {{- with .postgresPort }}
    - {name: postgres, port: {{ . }}, targetPort: postgres}
    {{- end }}
  selector:
    {{- include "edgewater.selector" . | nindent 4 }}
{{- end }}
{{- end }}
