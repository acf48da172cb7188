{{- $own := (include "mooseng.newer" . | fromJson).s3 }}
{{- if int $own.replicas }}
{{- $name := printf "%s-s3" .Release.Name }}
{{- $labels := include "mooseng.labels" (list . "s3") }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  annotations: {{ toJson ($own.serviceAnnotations | default dict) }}
spec:
  type: {{ $own.serviceType }}
  selector: {{ $labels }}
  ports: [{name: s3, port: 9426}]
---
# Metrics have their own Service, because the S3 Service may be public.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-metrics
  labels: {{ $labels }}
spec:
  clusterIP: None
  selector: {{ $labels }}
  ports: [{name: metrics, port: 9427}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  replicas: {{ int $own.replicas }}
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
      annotations: {{ toJson ($own.podAnnotations | default dict) }}
    spec:
      {{- include "mooseng.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      # A gateway takes up to 30 s to finish the requests in progress.
      terminationGracePeriodSeconds: 40
      nodeSelector: {{ toJson $own.nodeSelector }}
      tolerations: {{ toJson $own.tolerations }}
      volumes:
        {{- include "mooseng.volumes" . | nindent 8 }}
        - {{ include "mooseng.credential" (list . "s3") }}
      containers:
        - name: s3
          {{- include "mooseng.container" (list . (dict "credential" "/credential")) | nindent 10 }}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          resources: {{ toJson $own.resources }}
          ports: [{name: s3, containerPort: 9426}, {name: metrics, containerPort: 9427}]
          command: [mooseng, s3, serve, /credential/credential, --listen=$(POD_IP), --metrics=$(POD_IP)]
          args: {{ toJson ($own.args | default list) }}
          readinessProbe: {httpGet: {port: s3, path: /_health}, timeoutSeconds: 5, periodSeconds: 5}
          # After the masters are recovered, a gateway must restart to read the new credential.
          livenessProbe: {httpGet: {port: s3, path: /_health}, timeoutSeconds: 10, periodSeconds: 20, failureThreshold: 6}
{{- end }}
