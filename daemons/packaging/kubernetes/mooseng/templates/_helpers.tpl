{{/* The labels of the pods of one role. The argument is a list of the root and the role. */}}
{{- define "mooseng.labels" -}}
{app.kubernetes.io/name: mooseng, app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}, app.kubernetes.io/component: {{ last . }}}
{{- end }}

{{/* The DNS name of all pods of one role, with the same argument. */}}
{{- define "mooseng.domain" -}}
{{- $root := first . -}}
{{ $root.Release.Name }}-{{ last . }}.{{ $root.Release.Namespace }}.svc.{{ $root.Values.clusterDomain }}
{{- end }}

{{/* The fields that all containers share. A container can go on with the list `env`. */}}
{{- define "mooseng.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
workingDir: /tmp
volumeMounts:
  - {name: data, mountPath: /var/lib/mooseng}
  - {name: config, mountPath: /etc/mooseng}
  - {name: tmp, mountPath: /tmp}
env:
  - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: RELEASE, value: {{ .Release.Name | quote }}}
  - {name: MASTERS, value: {{ include "mooseng.domain" (list . "master") }}}
  - {name: MOOSENG_CREDENTIALS, value: /tmp/credentials}
  # The kubelet may open the files of a claim to the pod's fsGroup.
  - {name: MOOSENG_CLUSTER__READABLE_CREDENTIALS, value: "true"}
{{- end }}
