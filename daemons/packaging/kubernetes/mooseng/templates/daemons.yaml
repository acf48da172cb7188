{{- $zoneLabel := .Values.zoneLabel }}
{{- range $role, $port := dict "master" 9420 "chunkserver" 9422 }}
{{- $name := printf "%s-%s" $.Release.Name $role }}
{{- $labels := include "mooseng.labels" (list $ $role) }}
{{- $own := get $.Values $role }}
{{- $isMaster := eq $role "master" }}
{{- $hasZone := and $zoneLabel (not $isMaster) }}
{{- $disks := prepend ($own.extraDisks | default list) (dict "name" "data" "size" $own.size "storageClass" $own.storageClass) }}
{{- $paths := dict "data" "/var/lib/mooseng" }}
{{- $dirs := list "/var/lib/mooseng" }}
{{- range rest $disks }}
{{- if or (hasKey $paths .name) (has .name (list "config" "tmp")) }}
{{- fail (printf "chunkserver.extraDisks: the name %s is already in use; choose a different name" .name) }}
{{- end }}
{{- $_ := set $paths .name (printf "/disks/%s" .name) }}
{{- $dirs = append $dirs (get $paths .name) }}
{{- end }}
{{- /* A StatefulSet's claim templates are immutable, so the steward expands the claims directly. */}}
{{- $first := dict }}
{{- range dig "spec" "volumeClaimTemplates" list (lookup "apps/v1" "StatefulSet" $.Release.Namespace $name) }}
{{- $_ := set $first .metadata.name .spec.resources.requests.storage }}
{{- end }}
{{- if and $first (ne (keys $first | sortAlpha | toJson) (keys $paths | sortAlpha | toJson)) }}
{{- fail (printf "the list of disks changed: run `kubectl delete statefulset %s --cascade=orphan`, upgrade again, then delete its pods one at a time" $name) }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
  annotations: {{ toJson ($own.serviceAnnotations | default dict) }}
spec:
  clusterIP: None
  # The daemons must find each other to become ready.
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports: [{name: mooseng, port: {{ $port }}}, {name: metrics, port: 9423}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $labels }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  serviceName: {{ $name }}
  replicas: {{ $own.replicas }}
  # After an outage, no pod can become ready on its own. An upgrade still replaces one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: {{ $.Values.minReadySeconds }}
  selector:
    matchLabels: {{ $labels }}
  volumeClaimTemplates:
    {{- range $disks }}
    - metadata: {name: {{ .name }}}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ get $first .name | default .size }}}
    {{- end }}
  template:
    metadata:
      labels: {{ $labels }}
      annotations:
        kubectl.kubernetes.io/default-container: {{ $role }}
        mooseng/config: {{ print $.Values.config ($.Files.Glob "scripts/*").AsConfig | sha256sum | quote }}
        {{- with $own.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "mooseng.pod" $ | nindent 6 }}
      {{- if or $isMaster $hasZone }}
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: true
      {{- else }}
      automountServiceAccountToken: false
      {{- end }}
      readinessGates: [{conditionType: mooseng/healthy}]
      {{- with $zoneLabel }}
      topologySpreadConstraints:
        - {maxSkew: 1, topologyKey: {{ quote . }}, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {{ $labels }}}}
      {{- end }}
      nodeSelector: {{ toJson $own.nodeSelector }}
      tolerations: {{ toJson $own.tolerations }}
      affinity:
        podAntiAffinity:
          {{- $term := printf "{topologyKey: %s, labelSelector: {matchLabels: %s}}" $.Values.topologyKey $labels }}
          {{- if eq $.Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ $term }}]
          {{- else if eq $.Values.antiAffinity "preferred" }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ $term }}}]
          {{- else }}
          {{- fail "antiAffinity must be required or preferred" }}
          {{- end }}
      volumes:
        {{- include "mooseng.volumes" $ | nindent 8 }}
      containers:
        - name: {{ $role }}
          {{- include "mooseng.container" (list $ $paths) | nindent 10 }}
            - {name: LAYOUT, value: {{ quote $.Values.layout }}}
            - {name: MOOSENG_NODE__METRICS, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            # The kubelet does not start a chunkserver until the steward has published its join token.
            - name: MOOSENG_CLUSTER__TOKEN
              valueFrom:
                secretKeyRef: {name: {{ $.Release.Name }}-tokens, key: {{ $role }}, optional: {{ $isMaster }}}
            {{- if $isMaster }}
            - {name: MOOSENG_CHART, value: "true"}
            {{- else }}
            # The steward publishes the surviving master's identity key after a recovery.
            - name: MOOSENG_CLUSTER__SURVIVOR
              valueFrom:
                secretKeyRef: {name: {{ $.Release.Name }}-tokens, key: survivor, optional: true}
            {{- end }}
            {{- if $hasZone }}
            - {name: ZONE_LABEL, value: {{ quote $zoneLabel }}}
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            {{- end }}
          resources: {{ toJson $own.resources }}
          ports: [{name: mooseng, containerPort: {{ $port }}}, {name: metrics, containerPort: 9423}]
          # A daemon serves its metrics once it has joined and opened its disk, which may take hours.
          startupProbe: {tcpSocket: {port: metrics}, periodSeconds: 2, failureThreshold: 43200}
          livenessProbe: {httpGet: {port: metrics, path: /metrics}, timeoutSeconds: 10, periodSeconds: 20, failureThreshold: 6}
          {{- if $isMaster }}
          # This probe fails while the master cannot reach a leader.
          readinessProbe: {grpc: {port: 9421}, timeoutSeconds: 5, periodSeconds: 5}
          command: [bash, /etc/mooseng/master]
        - name: steward
          {{- include "mooseng.container" (list $ $paths) | nindent 10 }}
            - {name: DRIVER_SECRET, value: {{ quote $.Values.driverSecret }}}
          resources:
            requests: {cpu: 20m, memory: 32Mi}
          command: [bash, /etc/mooseng/steward]
          {{- else }}
          readinessProbe: {httpGet: {port: metrics, path: /metrics}, timeoutSeconds: 5, periodSeconds: 5}
          command:
            {{- if $hasZone }}
            - bash
            - /etc/mooseng/in-zone
            {{- end }}
            - mooseng-chunkserver
            - --data={{ join "," $dirs }}
            - --join=$(MASTERS)
            # Clients use the second address while DNS is down or stale.
            - --advertise=$(POD).{{ include "mooseng.domain" (list $ $role) }},$(POD_IP)
          {{- end }}
{{- end }}
