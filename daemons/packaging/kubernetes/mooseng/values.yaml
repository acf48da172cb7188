# The image built from daemons/packaging/Containerfile, in a registry that the nodes can pull from.
image:
  repository: mooseng
  tag: latest
  pullPolicy: IfNotPresent
  pullSecrets: []

# Redundancy of file data: 1+1 means 2 replicas. Used only on the first installation.
layout: 1+1

master:
  # Run `mooseng master remove` before you lower this number.
  replicas: 3
  # Each pod's PersistentVolumeClaim. An empty storageClass selects the default StorageClass. An upgrade can increase
  # the size if the class allows volume expansion, but cannot change the class.
  size: 10Gi
  storageClass: ""
  resources:
    requests: {cpu: 100m, memory: 512Mi}
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  serviceAnnotations: {}

chunkserver:
  # A k+m layout needs k+m+1 chunkservers, so that writes can continue while one restarts.
  # Run `mooseng chunkserver drain` before you lower this number.
  replicas: 3
  size: 100Gi
  storageClass: ""
  # Additional PersistentVolumeClaims for each pod, such as [{name: second, size: 100Gi, storageClass: local}].
  extraDisks: []
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  serviceAnnotations: {}

# The node label that identifies a node's zone, such as topology.kubernetes.io/zone. If set, the pods and each file's
# replicas are spread across zones. The zone overrides any chunkserver labels in `config`.
zoneLabel: ""

# With `required`, two masters or two chunkservers never share a node. With `preferred` they may, and can fail together.
antiAffinity: preferred
topologyKey: kubernetes.io/hostname
priorityClassName: ""

# Delay after each pod during a rolling upgrade. It should be long enough for the pod's old address to expire from
# DNS caches.
minReadySeconds: 30
clusterDomain: cluster.local

# Name of the Secret in which the credential for the mooseng-csi chart is stored.
driverSecret: mooseng-csi

# Contents of mooseng.toml for all daemons, such as a [limits] or [log] section.
config: ""

# Metadata backups. `mooseng status` shows a warning until the first backup exists.
backup:
  # Destination: either `claim`, a PersistentVolumeClaim in this namespace that is not stored in MooseNG, or `store`,
  # a repository at s3://BUCKET/PREFIX.
  claim: ""
  store: ""
  # Name of a Secret whose `key` entry holds the encryption key file written by `mooseng key`. Required with `store`,
  # in which case the Secret must also contain AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, and either
  # AWS_ENDPOINT_URL or AWS_REGION.
  secret: ""
  schedule: "17 * * * *"
  # Number of backups to keep.
  last: 24
  # How long the chunkservers retain deleted data for the backups. It should cover two scheduled runs.
  keep: 3h
  podAnnotations: {}

# Off-site backups of the files in all claims, using `mooseng send`. `claim`, `store` and `secret` work as in `backup`,
# but `secret` is always required.
copies:
  claim: ""
  store: ""
  secret: ""
  schedule: "37 * * * *"
  # Retention flags for `mooseng prune`, such as "--hourly 24 --daily 14". If empty, all backups are kept.
  prune: ""
  podAnnotations: {}

# Disaster recovery after masters have lost their volumes. Read the guide first, and clear these values afterwards.
recovery:
  # To force quorum: the surviving master's pod, and the lost masters as `mooseng status` lists them, such as [m1, m2].
  survivor: ""
  lost: []
  # Name of the metadata backup to restore from the destination set in `backup`, or `newest`.
  backup: ""
  # The epoch of the restored cluster. Set it only if a chunkserver's log asks for one.
  epoch: ""

s3:
  # Number of S3 gateways. They serve the volume /s3 through the Service RELEASE-s3 on port 9426.
  replicas: 0
  # The user and group that all requests run as. Used only when a gateway is first installed.
  owner: "1000:1000"
  # Additional flags for `mooseng s3 serve`, such as [--domain=s3.example.com].
  args: []
  serviceType: ClusterIP
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  serviceAnnotations: {}

monitoring:
  # Create a ServiceMonitor and a PrometheusRule with the alerts, for the Prometheus Operator.
  enabled: false
  # Labels that your Prometheus uses to select these resources.
  labels: {}
