{{/* Pod labels for one role. Takes a list of the root context and the role. */}}
{{- define "mooseng.labels" -}}
{app.kubernetes.io/name: mooseng, app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}, app.kubernetes.io/component: {{ last . }}}
{{- end }}

{{/* The DNS name that resolves to all pods of one role. Takes the same argument. */}}
{{- define "mooseng.domain" -}}
{{- $root := first . -}}
{{ $root.Release.Name }}-{{ last . }}.{{ $root.Release.Namespace }}.svc.{{ $root.Values.clusterDomain }}
{{- end }}

{{/*
The values added after version 0.4.0, as JSON. `helm upgrade --reuse-values` ignores the defaults in values.yaml,
so the non-empty defaults are repeated here.
*/}}
{{- define "mooseng.newer" -}}
{{- $defaults := dict "zoneLabel" "" "recovery" dict "monitoring" dict
  "backup" (dict "schedule" "17 * * * *" "last" 24 "keep" "3h")
  "copies" (dict "schedule" "37 * * * *")
  "s3" (dict "replicas" 0 "owner" "1000:1000" "serviceType" "ClusterIP") }}
{{- mergeOverwrite $defaults (deepCopy (pick .Values "zoneLabel" "recovery" "monitoring" "backup" "copies" "s3")) | toJson }}
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "mooseng.pod" -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
priorityClassName: {{ quote .Values.priorityClassName }}
securityContext:
  runAsNonRoot: true
  runAsUser: 9420
  runAsGroup: 9420
  fsGroup: 9420
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* The volumes that all pods share. */}}
{{- define "mooseng.volumes" -}}
- {name: config, configMap: {name: {{ .Release.Name }}-config}}
- {name: tmp, emptyDir: {}}
{{- end }}

{{/* The volume with a credential that the steward publishes. Takes a list of the root context and the credential name. */}}
{{- define "mooseng.credential" -}}
{name: credential, secret: {secretName: {{ (first .).Release.Name }}-{{ last . }}, items: [{key: credential, path: credential}]}}
{{- end }}

{{/*
The fields that all containers share. Takes a list of the root context and a dict of extra volumes with their paths.
`env` comes last, so that a container can append to it.
*/}}
{{- define "mooseng.container" -}}
{{- $paths := last . }}
{{- with first . -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
workingDir: /tmp
volumeMounts:
  {{- range $name, $path := $paths }}
  - {name: {{ $name }}, mountPath: {{ $path }}}
  {{- end }}
  - {name: config, mountPath: /etc/mooseng}
  - {name: tmp, mountPath: /tmp}
env:
  - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: RELEASE, value: {{ .Release.Name | quote }}}
  - {name: MASTERS, value: {{ include "mooseng.domain" (list . "master") }}}
  - {name: MOOSENG_CREDENTIALS, value: /tmp/credentials}
  # The kubelet may make a claim's files readable by the pod's fsGroup.
  - {name: MOOSENG_CLUSTER__READABLE_CREDENTIALS, value: "true"}
{{- end }}
{{- end }}
