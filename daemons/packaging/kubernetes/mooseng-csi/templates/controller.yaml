{{- $labels := include "csi.labels" (list . "controller") }}
{{- $confined := "{allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-controller
  labels: {{ $labels }}
spec:
  replicas: {{ .Values.controller.replicas }}
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
      annotations: {{ merge (dict "kubectl.kubernetes.io/default-container" "controller") (.Values.controller.podAnnotations | default dict) | toJson }}
    spec:
      serviceAccountName: {{ .Release.Name }}-controller
      enableServiceLinks: false
      priorityClassName: system-cluster-critical
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.controller.nodeSelector }}
      tolerations: {{ toJson .Values.controller.tolerations }}
      # Files mounted from a Secret are owned by root.
      securityContext: {runAsUser: 0, seccompProfile: {type: RuntimeDefault}}
      volumes:
        - {name: socket, emptyDir: {}}
        - {{ include "csi.credential" . }}
      containers:
        - name: controller
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [mooseng, csi, controller]
          args: [--name={{ .Values.driverName }}, --socket=/csi/csi.sock, --credential=/etc/mooseng/credential]
          securityContext: {{ $confined }}
          resources: {{ toJson .Values.controller.resources }}
          # The Secret hides the image's mooseng.toml, which points to a master on 127.0.0.1.
          volumeMounts: [{name: socket, mountPath: /csi}, {name: config, mountPath: /etc/mooseng}]
        {{- range $name, $image := omit .Values.sidecars "registrar" }}
        {{- if or (ne $name "snapshotter") ($.Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1") }}
        - name: {{ $name }}
          image: {{ $image }}
          args:
            - --csi-address=/csi/csi.sock
            - --leader-election
            - --timeout=60s
            # A long restore returns ABORTED until it is complete.
            - --retry-interval-max=10s
            {{- if eq $name "provisioner" }}
            # Lets the masters record the name of each volume's claim.
            - --extra-create-metadata
            {{- else if eq $name "resizer" }}
            # Volumes can be expanded while in use, so the resizer need not watch all pods.
            - --handle-volume-inuse-error=false
            {{- end }}
          securityContext: {{ $confined }}
          resources: {{ toJson $.Values.controller.resources }}
          volumeMounts: [{name: socket, mountPath: /csi}]
        {{- end }}
        {{- end }}
