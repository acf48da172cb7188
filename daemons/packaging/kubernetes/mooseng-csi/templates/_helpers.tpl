{{/* The labels of the pods of one role. The argument is a list of the root and the role. */}}
{{- define "csi.labels" -}}
{app.kubernetes.io/name: mooseng-csi, app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}, app.kubernetes.io/component: {{ last . }}}
{{- end }}

{{/* The volume names its key, so that a pod waits until the Secret has the credential. */}}
{{- define "csi.credential" -}}
{name: config, secret: {secretName: {{ quote .Values.secret }}, defaultMode: 0400, items: [{key: credential, path: credential}]}}
{{- end }}
