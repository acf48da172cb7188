# A claim, and a pod without root that writes to it. `kubectl logs example` shows the file.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: example
spec:
  storageClassName: mooseng
  accessModes: [ReadWriteMany]
  resources:
    requests: {storage: 1Gi}
---
apiVersion: v1
kind: Pod
metadata:
  name: example
spec:
  restartPolicy: OnFailure
  securityContext: {runAsUser: 1000, runAsGroup: 1000}
  containers:
    - name: writer
      image: busybox:stable
      command: [sh, -ec, "echo hello >> /data/greeting; cat /data/greeting; df -h /data"]
      volumeMounts: [{name: data, mountPath: /data}]
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: example}
