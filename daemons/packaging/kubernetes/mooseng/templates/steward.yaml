{{- $name := printf "%s-master" .Release.Name }}
{{- $newer := include "mooseng.newer" . | fromJson }}
{{- $recovery := $newer.recovery }}
{{- /* The credentials that the steward publishes in addition to the driver's, each in the Secret RELEASE-NAME. */}}
{{- $credentials := list }}
{{- range $name, $isUsed := dict "backup" (or $newer.backup.claim $newer.backup.store) "copies" (or $newer.copies.claim $newer.copies.store) "s3" (int $newer.s3.replicas) }}
{{- if $isUsed }}
{{- $credentials = append $credentials $name }}
{{- end }}
{{- end }}
{{- $secrets := list (printf "%s-tokens" .Release.Name) .Values.driverSecret }}
{{- range $credentials }}
{{- $secrets = append $secrets (printf "%s-%s" $.Release.Name .) }}
{{- end }}
{{- $pods := dict }}
{{- $sizes := dict }}
{{- range $role := list "master" "chunkserver" }}
{{- $own := get $.Values $role }}
{{- $names := list }}
{{- /* An empty resourceNames list in a Role would match everything. */}}
{{- range $own.replicas | int | max 1 | int | until }}
{{- $pod := printf "%s-%s-%d" $.Release.Name $role . }}
{{- $names = append $names $pod }}
{{- range prepend ($own.extraDisks | default list) (dict "name" "data" "size" $own.size) }}
{{- $_ := set $sizes (printf "%s-%s" .name $pod) .size }}
{{- end }}
{{- end }}
{{- $_ := set $pods $role $names }}
{{- end }}
{{- if and $recovery.survivor $recovery.backup }}
{{- fail "recovery.survivor and recovery.backup are both set: clear one of them" }}
{{- else if and $recovery.survivor (not (has $recovery.survivor $pods.master)) }}
{{- fail (printf "recovery.survivor is not a master pod: specify one of %s" (join ", " $pods.master)) }}
{{- else if and $recovery.survivor (not $recovery.lost) }}
{{- fail "recovery.lost is empty: list the IDs of the unreachable masters from `mooseng status`, such as {m1,m2}" }}
{{- end }}
# The scripts reread these files regularly, so a change needs no restart.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-config
data:
  mooseng.toml: {{ quote .Values.config }}
  masters: {{ quote .Values.master.replicas }}
  credentials: {{ join " " $credentials | quote }}
  s3-owner: {{ quote $newer.s3.owner }}
  sizes.json: {{ toJson $sizes | quote }}
  survivor: {{ $recovery.survivor | default "" | quote }}
  lost: {{ $recovery.lost | default list | join "," | quote }}
  restored-backup: {{ $recovery.backup | default "" | quote }}
  {{- (.Files.Glob "scripts/*").AsConfig | nindent 2 }}
{{- range $nth, $secret := $secrets }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  {{- if lt $nth 2 }}
  # The steward fills this Secret. It belongs to the data on the claims, so it also survives `helm uninstall`.
  annotations: {helm.sh/resource-policy: keep}
  {{- end }}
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
  - {apiGroups: [""], resources: [pods, persistentvolumeclaims], verbs: [list]}
  - {apiGroups: [""], resources: [pods], verbs: [delete], resourceNames: {{ toJson $pods.chunkserver }}}
  - {apiGroups: [""], resources: [pods/status], verbs: [patch], resourceNames: {{ concat $pods.master $pods.chunkserver | toJson }}}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [patch], resourceNames: {{ keys $sizes | sortAlpha | toJson }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]
