{{- $kubelet := clean .Values.kubeletDir }}
{{- $plugin := printf "%s/plugins/%s" $kubelet .Values.driverName }}
{{- $cache := .Values.node.cacheDir }}
{{- $isWatched := (.Values.monitoring | default dict).enabled }}
{{- range $role := list "node" "mounts" }}
{{- $labels := include "csi.labels" (list $ $role) }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $.Release.Name }}-{{ $role }}
  labels: {{ $labels }}
spec:
  selector:
    matchLabels: {{ $labels }}
  {{- if eq $role "mounts" }}
  # The new pod takes the mounts over from the old one, so both must run at the same time.
  updateStrategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  {{- end }}
  template:
    metadata:
      labels: {{ $labels }}
      annotations: {{ toJson ((get $.Values $role).podAnnotations | default dict) }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      priorityClassName: system-node-critical
      imagePullSecrets: {{ toJson $.Values.image.pullSecrets }}
      nodeSelector: {{ toJson $.Values.node.nodeSelector }}
      tolerations: [{operator: Exists}]
      {{- if eq $role "mounts" }}
      # A mount looks up the processes that call it, and keeps its address from one pod to the next.
      hostPID: true
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      terminationGracePeriodSeconds: {{ int $.Values.mounts.terminationGracePeriodSeconds }}
      {{- end }}
      volumes:
        - {name: kubelet, hostPath: {path: {{ $kubelet }}, type: Directory}}
        - {name: run, hostPath: {path: /run/mooseng, type: DirectoryOrCreate}}
        - {name: fuse, hostPath: {path: /dev/fuse, type: CharDevice}}
        {{- with $cache }}
        - {name: cache, hostPath: {path: {{ quote . }}, type: DirectoryOrCreate}}
        {{- end }}
        {{- if eq $role "node" }}
        - {name: plugin, hostPath: {path: {{ $plugin }}, type: DirectoryOrCreate}}
        - {name: registry, hostPath: {path: {{ $kubelet }}/plugins_registry, type: Directory}}
        - {{ include "csi.credential" $ }}
        {{- else }}
        - {name: config, emptyDir: {}}
        {{- end }}
      containers:
        - name: {{ $role }}
          image: "{{ $.Values.image.repository }}:{{ $.Values.image.tag }}"
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          securityContext: {privileged: true, runAsUser: 0}
          resources: {{ toJson (get $.Values $role).resources }}
          volumeMounts:
            - {name: kubelet, mountPath: {{ $kubelet }}, mountPropagation: Bidirectional}
            - {name: run, mountPath: /run/mooseng}
            - {name: fuse, mountPath: /dev/fuse}
            {{- with $cache }}
            - {name: cache, mountPath: {{ quote . }}}
            {{- end }}
            # This volume also hides the image's mooseng.toml, which points to a master on 127.0.0.1.
            - {name: config, mountPath: /etc/mooseng}
          command: [mooseng, csi, {{ $role }}]
          {{- if eq $role "node" }}
          args:
            - --name={{ $.Values.driverName }}
            - --socket={{ $plugin }}/csi.sock
            - --node=$(NODE)
            - --credential=/etc/mooseng/credential
            {{- with $cache }}
            - --cache={{ . }}
            {{- end }}
            {{- if $isWatched }}
            - --metrics=$(POD_IP)
          ports: [{name: metrics, containerPort: 9425}]
            {{- end }}
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - name: registrar
          image: {{ $.Values.sidecars.registrar }}
          args: [--csi-address=/csi/csi.sock, --kubelet-registration-path={{ $plugin }}/csi.sock]
          # SELinux blocks unprivileged containers from a privileged container's socket.
          securityContext: {privileged: true}
          resources: {{ toJson $.Values.node.resources }}
          volumeMounts: [{name: plugin, mountPath: /csi}, {name: registry, mountPath: /registration}]
          {{- else }}
          args: [--name={{ $.Values.driverName }}, --ready=/tmp/ready]
          readinessProbe: {exec: {command: [test, -e, /tmp/ready]}, periodSeconds: 5, timeoutSeconds: 5}
          {{- end }}
{{- end }}
