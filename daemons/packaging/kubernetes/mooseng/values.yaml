# The image of daemons/packaging/Containerfile, in a registry that the nodes reach.
image:
  repository: mooseng
  tag: latest
  pullPolicy: IfNotPresent
  pullSecrets: []

# How files are stored: 1+1 is two copies. Only the first installation reads this value.
layout: 1+1

master:
  # Run `mooseng master remove` before you lower this number.
  replicas: 3
  # The claim of each pod; without a class it has Kubernetes' default one. An upgrade cannot change these two values.
  size: 10Gi
  storageClass: ""
  resources:
    requests: {cpu: 100m, memory: 512Mi}
  nodeSelector: {}
  tolerations: []

chunkserver:
  # A layout k+m needs k+m+1 servers, so that writes go on while one restarts.
  # Run `mooseng chunkserver drain` before you lower this number.
  replicas: 3
  size: 100Gi
  storageClass: ""
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  nodeSelector: {}
  tolerations: []

# With `required`, two masters or two chunkservers never share a node. With `preferred` they may, and can fail together.
antiAffinity: preferred
topologyKey: kubernetes.io/hostname
priorityClassName: ""

# The pause after each pod of an upgrade. It should outlast the DNS caches, which still have the pod's old address.
minReadySeconds: 30
clusterDomain: cluster.local

# The Secret that gets the credential for the chart mooseng-csi.
driverSecret: mooseng-csi

# The text of mooseng.toml for all daemons, such as a section [limits] or [log].
config: ""
