{{- range $role, $port := dict "master" 9420 "chunkserver" 9422 }}
{{- $name := printf "%s-%s" $.Release.Name $role }}
{{- $labels := include "mooseng.labels" (list $ $role) }}
{{- $own := get $.Values $role }}
{{- $isMaster := eq $role "master" }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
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
  # After an outage no pod becomes ready alone. An upgrade still replaces one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: {{ $.Values.minReadySeconds }}
  selector:
    matchLabels: {{ $labels }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $own.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $own.size }}}
  template:
    metadata:
      labels: {{ $labels }}
      annotations:
        kubectl.kubernetes.io/default-container: {{ $role }}
        mooseng/config: {{ print $.Values.config ($.Files.Glob "scripts/*").AsConfig | sha256sum | quote }}
    spec:
      {{- if $isMaster }}
      serviceAccountName: {{ $name }}
      {{- end }}
      automountServiceAccountToken: {{ $isMaster }}
      enableServiceLinks: false
      readinessGates: [{conditionType: mooseng/healthy}]
      imagePullSecrets: {{ toJson $.Values.image.pullSecrets }}
      priorityClassName: {{ quote $.Values.priorityClassName }}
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
      securityContext:
        runAsNonRoot: true
        runAsUser: 9420
        runAsGroup: 9420
        fsGroup: 9420
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      volumes:
        - {name: config, configMap: {name: {{ $.Release.Name }}-config}}
        - {name: tmp, emptyDir: {}}
      containers:
        - name: {{ $role }}
          {{- include "mooseng.container" $ | nindent 10 }}
            - {name: LAYOUT, value: {{ quote $.Values.layout }}}
            - {name: MOOSENG_NODE__METRICS, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            # The kubelet starts no chunkserver before the steward has published its token.
            - name: MOOSENG_CLUSTER__TOKEN
              valueFrom:
                secretKeyRef: {name: {{ $.Release.Name }}-tokens, key: {{ $role }}, optional: {{ $isMaster }}}
          resources: {{ toJson $own.resources }}
          ports: [{name: mooseng, containerPort: {{ $port }}}, {name: metrics, containerPort: 9423}]
          # A daemon serves its metrics once it has joined and opened its disk, which may take hours.
          startupProbe: {tcpSocket: {port: metrics}, periodSeconds: 2, failureThreshold: 43200}
          livenessProbe: {httpGet: {port: metrics, path: /metrics}, timeoutSeconds: 10, periodSeconds: 20, failureThreshold: 6}
          {{- if $isMaster }}
          # This probe fails while the master reaches no leader.
          readinessProbe: {grpc: {port: 9421}, timeoutSeconds: 5, periodSeconds: 5}
          command: [bash, /etc/mooseng/master]
        - name: steward
          {{- include "mooseng.container" $ | nindent 10 }}
            - {name: DRIVER_SECRET, value: {{ quote $.Values.driverSecret }}}
          resources:
            requests: {cpu: 20m, memory: 32Mi}
          command: [bash, /etc/mooseng/steward]
          {{- else }}
          readinessProbe: {httpGet: {port: metrics, path: /metrics}, timeoutSeconds: 5, periodSeconds: 5}
          command:
            - mooseng-chunkserver
            - --data=/var/lib/mooseng
            - --join=$(MASTERS)
            # Mounts dial the second address while the DNS is down or out of date.
            - --advertise=$(POD).{{ include "mooseng.domain" (list $ $role) }},$(POD_IP)
          {{- end }}
{{- end }}
