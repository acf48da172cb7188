{{/* Pod labels for one role. Takes a list of the root context and the role. */}}
{{- define "csi.labels" -}}
{app.kubernetes.io/name: mooseng-csi, app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}, app.kubernetes.io/component: {{ last . }}}
{{- end }}

{{/* Listing the key explicitly makes a pod wait until the Secret contains the credential. */}}
{{- define "csi.credential" -}}
{name: config, secret: {secretName: {{ quote .Values.secret }}, defaultMode: 0400, items: [{key: credential, path: credential}]}}
{{- end }}
