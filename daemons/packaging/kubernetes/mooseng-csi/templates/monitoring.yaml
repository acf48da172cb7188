{{- $own := .Values.monitoring | default dict }}
{{- if $own.enabled }}
{{- $labels := include "csi.labels" (list . "node") }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-node
  labels: {{ $labels }}
spec:
  clusterIP: None
  selector: {{ $labels }}
  ports: [{name: metrics, port: 9425}]
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson ($own.labels | default dict) }}
spec:
  selector:
    matchLabels: {{ $labels }}
  # The alert rules select their targets by this job name.
  jobLabel: app.kubernetes.io/name
  endpoints: [{port: metrics}]
{{- end }}
