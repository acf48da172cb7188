{{- $own := .Values.monitoring | default dict }}
{{- if $own.enabled }}
{{- $labels := toJson ($own.labels | default dict) }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: mooseng, app.kubernetes.io/instance: {{ quote .Release.Name }}}
  # The alert rules select their targets by this job name.
  jobLabel: app.kubernetes.io/name
  endpoints: [{port: metrics}]
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  {{- .Files.Get "alerts.yml" | fromYaml | toYaml | nindent 2 }}
{{- end }}
