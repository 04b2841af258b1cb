# Alert rules for Prometheus over the metrics of Edgewater's console, GET /metrics. In prometheus.yml:
#     rule_files: [edgewater-alerts.yml]
# They expect a scrape job called `edgewater`.
groups:
  - name: edgewater
    rules:
      - alert: EdgewaterUnreachable
        expr: up{job="edgewater"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Edgewater on {{ $labels.instance }} is not responding"
          description: "The console returns no metrics. On that machine, run: edgewater status"

      - alert: EdgewaterPartDown
        expr: sum by (instance, part) (edgewater_parts{state=~"down|stale"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.part }} on {{ $labels.instance }} is down"
          description: "See its log: edgewater logs {{ $labels.part }}"

      - alert: EdgewaterPartRestarts
        expr: increase(edgewater_part_restarts_total[15m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.part }} on {{ $labels.instance }} keeps restarting"
          description: "See its log: edgewater logs {{ $labels.part }}"

      - alert: EdgewaterNothingLands
        expr: >-
          sum by (instance) (rate(edgewater_bridge_rows_total[5m])) > 0
          and sum by (instance) (rate(edgewater_worker_rows_total[5m])) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Rows reach the log on {{ $labels.instance }}, but not the lake"
          description: "Nothing is lost, because the log keeps the rows. To see what the worker is waiting for: edgewater status"

      - alert: EdgewaterLakeBehind
        # The consumer lag, converted to seconds at the current rate of incoming batches.
        expr: >-
          edgewater_worker_lag_records
          / on (instance) group_left sum by (instance) (rate(edgewater_bridge_batches_total[5m])) > 300
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.part }} on {{ $labels.instance }} is {{ $value | humanizeDuration }} behind the log"
          description: "Add a worker to share the load: edgewater worker run"

      - alert: EdgewaterDevicesSilent
        expr: edgewater_devices_silent > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} devices of {{ $labels.instance }} have fallen silent"
          description: "To list them: edgewater devices"

      - alert: EdgewaterDeadLetters
        expr: increase(edgewater_worker_dead_letters_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.part }} on {{ $labels.instance }} could not write some rows"
          description: "They are kept, with the reason: edgewater dead-letters list"

      - alert: EdgewaterDiskNearlyFull
        expr: edgewater_disk_free_bytes / edgewater_disk_size_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of the {{ $labels.holds }} on {{ $labels.instance }} has {{ $value | humanizePercentage }} left"
          description: "When it is full, devices keep their rows. Free some space, or shorten the setting retention"

      - alert: EdgewaterProblems
        expr: edgewater_problems > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Edgewater on {{ $labels.instance }} reports {{ $value }} problems"
          description: "To list them: edgewater status"

      - alert: EdgewaterWarning
        expr: edgewater_warning > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "Edgewater on {{ $labels.instance }} has a warning about {{ $labels.kind }} {{ $labels.name }}"
          description: "To read it: edgewater status"
