{{- if .Values.alarms.enabled }}
{{- $name := ternary "$(POD_NAME)" "alarms" (gt (int .Values.alarms.replicas) 1) }}
{{- include "edgewater.workload" (dict
  "root" . "component" "alarms" "values" .Values.alarms "kind" "StatefulSet" "usesLake" true
  "args" (list "alarms" "run" "--name" $name "--dir" "/data/edgewater-data")
  "secrets" (dict "/secrets/identity" .Values.alarms.identitySecret)) }}
{{- end }}
