{{/*
The pod template for a backup or restore job. Takes a dict of the root context, the script's name, the destination's
values, and the job's own volume with its path.
*/}}
{{- define "mooseng.job" -}}
{{- $paths := dict .volume.name .path }}
{{- if .target.claim }}
{{- $_ := set $paths "target" "/target" }}
{{- end }}
{{- if .target.secret }}
{{- $_ := set $paths "key" "/key" }}
{{- end -}}
metadata:
  labels: {app.kubernetes.io/name: mooseng-jobs, app.kubernetes.io/instance: {{ quote .root.Release.Name }}, app.kubernetes.io/component: {{ .name }}}
  annotations: {{ toJson (.target.podAnnotations | default dict) }}
spec:
  {{- include "mooseng.pod" .root | nindent 2 }}
  restartPolicy: Never
  nodeSelector: {{ toJson .root.Values.master.nodeSelector }}
  tolerations: {{ toJson .root.Values.master.tolerations }}
  volumes:
    {{- include "mooseng.volumes" .root | nindent 4 }}
    - {{ toJson .volume }}
    {{- with .target.claim }}
    - {name: target, persistentVolumeClaim: {claimName: {{ quote . }}}}
    {{- end }}
    {{- with .target.secret }}
    - {name: key, secret: {secretName: {{ quote . }}, items: [{key: key, path: key}]}}
    {{- end }}
  containers:
    - name: {{ .name }}
      {{- include "mooseng.container" (list .root $paths) | nindent 6 }}
        - {name: STORE, value: {{ .target.store | default "" | quote }}}
        {{- range $name, $value := .env }}
        - {name: {{ $name }}, value: {{ $value | default "" | quote }}}
        {{- end }}
      {{- if .target.store }}
      envFrom: [{secretRef: {name: {{ quote .target.secret }}}}]
      {{- end }}
      resources:
        requests: {cpu: 100m, memory: 128Mi}
      command: [bash, /etc/mooseng/job, {{ .name }}]
{{- end }}

{{- $newer := include "mooseng.newer" . | fromJson }}
{{- range $name, $target := pick $newer "backup" "copies" }}
{{- if and $target.claim $target.store }}
{{- fail (printf "%s.claim and %s.store are both set: clear one of them" $name $name) }}
{{- else if and (not $target.secret) (or $target.store (and $target.claim (eq $name "copies"))) }}
{{- fail (printf "%s.secret is required: specify a Secret whose `key` entry holds the encryption key file written by `mooseng key`" $name) }}
{{- else if or $target.claim $target.store }}
{{- $env := eq $name "backup" | ternary (dict "LAST" (int $target.last) "KEEP" $target.keep) (dict "PRUNE" $target.prune) }}
{{- $volume := include "mooseng.credential" (list $ $name) | fromYaml }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $.Release.Name }}-{{ $name }}
spec:
  schedule: {{ quote $target.schedule }}
  concurrencyPolicy: Forbid
  # A run during a restore would store the restored state as the newest one.
  suspend: {{ not (empty $newer.recovery.backup) }}
  jobTemplate:
    spec:
      backoffLimit: 2
      {{- if eq $name "backup" }}
      activeDeadlineSeconds: 10800
      {{- end }}
      template:
        {{- include "mooseng.job" (dict "root" $ "name" $name "target" $target "volume" $volume "path" "/credential" "env" $env) | nindent 8 }}
          automountServiceAccountToken: false
{{- end }}
{{- end }}

{{- with $newer.recovery.backup }}
{{- if not (or $newer.backup.claim $newer.backup.store) }}
{{- fail "recovery.backup requires the location of the backups: set backup.claim or backup.store" }}
{{- end }}
{{- $pod := printf "%s-master-0" $.Release.Name }}
{{- $volume := dict "name" "data" "persistentVolumeClaim" (dict "claimName" (printf "data-%s" $pod)) }}
{{- $env := dict "BACKUP" . "EPOCH" $newer.recovery.epoch }}
{{- $template := include "mooseng.job" (dict "root" $ "name" "restore" "target" $newer.backup "volume" $volume "path" "/var/lib/mooseng" "env" $env) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # Jobs are immutable, so the hash gives each set of values its own Job.
  name: {{ $.Release.Name }}-restore-{{ sha256sum $template | trunc 8 }}
  labels: {app.kubernetes.io/instance: {{ quote $.Release.Name }}, app.kubernetes.io/component: restore}
spec:
  backoffLimit: 0
  template:
    {{- $template | nindent 4 }}
      serviceAccountName: {{ $.Release.Name }}-master
      # The job writes to this pod's volume, which only one node can attach.
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {statefulset.kubernetes.io/pod-name: {{ $pod }}}}}
{{- end }}
