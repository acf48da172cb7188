{{- $name := printf "%s-master" .Release.Name }}
{{- $secrets := list (printf "%s-tokens" .Release.Name) .Values.driverSecret }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-config
data:
  mooseng.toml: {{ quote .Values.config }}
  masters: {{ quote .Values.master.replicas }}
  {{- (.Files.Glob "scripts/*").AsConfig | nindent 2 }}
{{- range $secrets }}
---
# The steward fills this Secret. It belongs to the data on the claims, so it outlasts `helm uninstall` as they do.
apiVersion: v1
kind: Secret
metadata:
  name: {{ . }}
  annotations: {helm.sh/resource-policy: keep}
{{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [get, patch], resourceNames: {{ toJson $secrets }}}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - apiGroups: [""]
    resources: [pods/status]
    verbs: [patch]
    resourceNames:
      {{- range $role := list "master" "chunkserver" }}
      {{- /* An empty list would allow all pods. */}}
      {{- range (get $.Values $role).replicas | max 1 | int | until }}
      - {{ $.Release.Name }}-{{ $role }}-{{ . }}
      {{- end }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]
