{{- /* A standby is ready, or a rolling update would wait for it. It passes the Service's connections on to the owner. */}}
{{- $mapping := .Values.mapping }}
{{- $http := $mapping.http }}
{{- if and $http.enabled (not $mapping.enabled) }}
{{- fail "mapping.http.enabled needs mapping.enabled" }}
{{- end }}
{{- if $mapping.enabled }}
{{- $env := dict "EDGEWATER_MAPPING__IDENTITY" (and $mapping.identitySecret "/secrets/identity") }}
{{- if $http.enabled }}
{{- if not (or $http.certificateSecret $http.trustedProxies $http.allowPlain) }}
{{- fail "mapping.http needs a certificateSecret, trustedProxies, or allowPlain: true" }}
{{- end }}
{{- $env = merge $env (dict
  "EDGEWATER_MAPPING__HTTP_HOST" "0.0.0.0"
  "EDGEWATER_MAPPING__HTTP_PORT" "8086"
  "EDGEWATER_MAPPING__HTTP_RELAY_HOST" "$(POD_IP)"
  "EDGEWATER_MAPPING__HTTP_CERTIFICATE_DIR" (and $http.certificateSecret "/secrets/https")
  "EDGEWATER_MAPPING__HTTP_TRUSTED_PROXIES" $http.trustedProxies
  "EDGEWATER_MAPPING__HTTP_ALLOW_PLAIN" $http.allowPlain) }}
{{- end }}
{{- $name := ternary "$(POD_NAME)" "mapping" (gt (int $mapping.replicas) 1) }}
{{- include "edgewater.workload" (dict
  "root" . "component" "mapping" "values" $mapping "kind" "StatefulSet" "port" (and $http.enabled 8086)
  "args" (list "mapping" "run" "--name" $name)
  "mqttVariable" "EDGEWATER_MAPPING__MQTT"
  "env" $env
  "secrets" (dict
    "/secrets/identity" $mapping.identitySecret
    "/secrets/https" $http.certificateSecret
    "/secrets/tokens" $http.tokensSecret)) }}
{{- end }}
