{{- if .Values.console.enabled }}
{{- $console := .Values.console }}
{{- $ingress := $console.ingress }}
{{- $service := printf "%s-console" (include "edgewater.name" .) }}
{{- $qualified := printf "%s.%s" $service .Release.Namespace }}
{{- $names := list $service $qualified (printf "%s.svc" $qualified) (printf "%s.svc.cluster.local" $qualified) }}
{{- $postgresPort := and $console.postgres.enabled 5432 }}
{{- $env := dict
  "EDGEWATER_CONSOLE__HOST_NAMES" (concat $names $console.hostNames | join ",")
  "EDGEWATER_CONSOLE__POSTGRES_PORT" $postgresPort
  "EDGEWATER_CONSOLE__POSTGRES_DIALECT" (and $postgresPort $console.postgres.dialect)
  "EDGEWATER_CONSOLE__ADMIN_PASSWORD_FILE" "/secrets/admin/password"
  "EDGEWATER_AGENT__IDENTITY" (and $console.importIdentitySecret "/secrets/import") }}
{{- if $ingress.enabled }}
{{- $host := required "console.ingress.host is required: the name that browsers use" $ingress.host }}
{{- $proxies := required "console.ingress.trustedProxies is required: the network of the ingress controller's pods" $ingress.trustedProxies }}
{{- $env = merge $env (dict "EDGEWATER_CONSOLE__URL" (printf "https://%s/" $host) "EDGEWATER_CONSOLE__TRUSTED_PROXIES" $proxies) }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "edgewater.metadata" (dict "root" . "component" "console") | nindent 2 }}
  annotations: {{ toJson $ingress.annotations }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  tls:
    - hosts: [{{ quote $host }}]
      {{- with $ingress.tlsSecret }}
      secretName: {{ quote . }}
      {{- end }}
  rules:
    - host: {{ quote $host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: {{ $service }}, port: {name: api}}
{{- end }}
{{- include "edgewater.workload" (dict
  "root" . "component" "console" "values" $console "kind" "StatefulSet" "usesLake" true "port" 8088
  "postgresPort" $postgresPort
  "args" (list "console" "--dir" "/data/edgewater-data" "--host" "0.0.0.0" "--port" "8088")
  "mqttVariable" "EDGEWATER_AGENT__MQTT"
  "env" $env
  "secrets" (dict
    "/secrets/admin" (required "console.passwordSecret is required: a Secret with the key `password`" $console.passwordSecret)
    "/secrets/import" $console.importIdentitySecret
    "/data/edgewater-data/identities/console" $console.identitySecret)) }}
{{- end }}
