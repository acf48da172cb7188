# The image built from daemons/packaging/Containerfile, in a registry that the nodes can pull from.
image:
  repository: mooseng
  tag: latest
  pullPolicy: IfNotPresent
  pullSecrets: []

# Name of a Secret in this namespace whose `credential` key holds the file written by
# `mooseng export create --manage`. The mooseng chart creates this Secret.
secret: mooseng-csi

driverName: csi.mooseng
kubeletDir: /var/lib/kubelet

# If the name is empty, the chart creates no StorageClass. A VolumeSnapshotClass with the same name is created if its
# CRD is installed.
storageClass:
  name: mooseng
  default: false
  reclaimPolicy: Delete
  # For example, cache_size=10Gi for a disk cache on each node, or allow_idmap for pods with `hostUsers: false`.
  mountOptions: []
  # Valid parameters: class, history, mode, owner, bytesPerInode, callsPerSecond, readPerSecond and writePerSecond.
  # Quote every value.
  parameters: {}

controller:
  replicas: 1
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}

node:
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  # This selector also applies to the `mounts` pods.
  nodeSelector: {kubernetes.io/os: linux}
  podAnnotations: {}
  # Host directory for the disk caches of mounts that use the cache_size option. The default is under kubeletDir.
  cacheDir: ""

mounts:
  # One pod runs all mounts on its node, so hitting a memory limit would kill them all. During an upgrade, the node
  # needs capacity for a second pod.
  resources:
    requests: {cpu: 50m, memory: 256Mi}
  # How long a deleted pod may keep serving mounts that no other pod has taken over.
  terminationGracePeriodSeconds: 86400
  podAnnotations: {}

monitoring:
  # Serve mount metrics from the `node` pods, and create a ServiceMonitor for the Prometheus Operator.
  enabled: false
  # Labels that your Prometheus uses to select the ServiceMonitor.
  labels: {}

sidecars:
  registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.17.0
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.3.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.2.1
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.6.0
