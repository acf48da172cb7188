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
  mountOptions: []
  # class: a storage class of MooseNG; history: "off", removals or all; mode: "0777"; owner: "UID:GID"
  parameters: {}

controller:
  replicas: 1
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  nodeSelector: {}
  tolerations: []

node:
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  # This selector also places the pods of the mounts.
  nodeSelector: {kubernetes.io/os: linux}

mounts:
  # One pod has all mounts of its node, so a memory limit would end them all. An upgrade needs room for a second pod.
  resources:
    requests: {cpu: 50m, memory: 256Mi}
  # How long a deleted pod may go on serving the mounts that no other pod takes over.
  terminationGracePeriodSeconds: 86400

sidecars:
  registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.17.0
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.3.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.2.1
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.6.0
