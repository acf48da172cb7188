# The image of daemons/packaging/Containerfile, in a registry that the nodes reach.
image:
  repository: mooseng
  tag: latest
  pullPolicy: IfNotPresent
  pullSecrets: []

# A Secret in this namespace. Its key `credential` holds the file of `mooseng export create --manage`.
# The chart mooseng makes it.
secret: mooseng-csi

driverName: csi.mooseng
kubeletDir: /var/lib/kubelet

# Without a name the chart makes no class. The VolumeSnapshotClass gets the same name, if Kubernetes has its CRD.
storageClass:
  name: mooseng
  default: false
  reclaimPolicy: Delete
  # For example cache_size=10Gi for a cache on each node's disk, and allow_idmap for pods with `hostUsers: false`.
  mountOptions: []
  # class, history, mode, owner, bytesPerInode, callsPerSecond, readPerSecond and writePerSecond, each in quotes.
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
  # This selector also places the pods of the mounts.
  nodeSelector: {kubernetes.io/os: linux}
  podAnnotations: {}
  # A directory of the nodes for the caches of mounts with the option cache_size. The default lies in kubeletDir.
  cacheDir: ""

mounts:
  # One pod has all mounts of its node, so a memory limit would end them all. An upgrade needs room for a second pod.
  resources:
    requests: {cpu: 50m, memory: 256Mi}
  # How long a deleted pod may go on serving the mounts that no other pod takes over.
  terminationGracePeriodSeconds: 86400
  podAnnotations: {}

monitoring:
  # The `node` pods serve the metrics of their mounts, and a ServiceMonitor names them to the Prometheus Operator.
  enabled: false
  # The labels by which your Prometheus selects it.
  labels: {}

sidecars:
  registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.17.0
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.3.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.2.1
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.6.0
