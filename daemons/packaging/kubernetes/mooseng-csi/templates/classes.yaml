apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ .Values.driverName }}
spec:
  attachRequired: false
  fsGroupPolicy: File
{{- $class := .Values.storageClass }}
{{- if $class.name }}
{{- /* Fail early: Kubernetes would only reject the change halfway through the upgrade. */}}
{{- with lookup "storage.k8s.io/v1" "StorageClass" "" $class.name }}
{{- if ne (list (.parameters | default dict) .reclaimPolicy | toJson) (list ($class.parameters | default dict) $class.reclaimPolicy | toJson) }}
{{- fail (printf "a StorageClass cannot be modified: run `kubectl delete storageclass %s` and upgrade again; existing claims are not affected" $class.name) }}
{{- end }}
{{- end }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ $class.name }}
  annotations: {storageclass.kubernetes.io/is-default-class: {{ quote $class.default }}}
provisioner: {{ .Values.driverName }}
allowVolumeExpansion: true
reclaimPolicy: {{ $class.reclaimPolicy }}
mountOptions: {{ toJson $class.mountOptions }}
{{- range $key, $value := $class.parameters }}
{{- if not (kindIs "string" $value) }}
{{- fail (printf "storageClass.parameters.%s was read as %v: put it in quotes, or use --set-string" $key $value) }}
{{- end }}
{{- end }}
{{- with $class.parameters }}
parameters: {{ toJson . }}
{{- end }}
{{- if .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ $class.name }}
  # Each driver has its own default class.
  annotations: {snapshot.storage.kubernetes.io/is-default-class: "true"}
driver: {{ .Values.driverName }}
deletionPolicy: {{ $class.reclaimPolicy }}
{{- end }}
{{- end }}
