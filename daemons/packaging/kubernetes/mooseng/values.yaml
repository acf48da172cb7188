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
  # The claim of each pod; without a class it has Kubernetes' default one. An upgrade can raise the size if the class
  # allows expansion, and cannot change the class.
  size: 10Gi
  storageClass: ""
  resources:
    requests: {cpu: 100m, memory: 512Mi}
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  serviceAnnotations: {}

chunkserver:
  # A layout k+m needs k+m+1 servers, so that writes go on while one restarts.
  # Run `mooseng chunkserver drain` before you lower this number.
  replicas: 3
  size: 100Gi
  storageClass: ""
  # Further claims of each pod, such as [{name: second, size: 100Gi, storageClass: local}].
  extraDisks: []
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  serviceAnnotations: {}

# The label of the nodes that names their zones, such as topology.kubernetes.io/zone. The pods and the copies of each file
# are then spread over the zones. The zone takes the place of any chunkserver's labels in `config`.
zoneLabel: ""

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

# Backups of the masters. `mooseng status` warns until there is one.
backup:
  # The target: a claim of this namespace that is not stored in MooseNG, or s3://BUCKET/PREFIX.
  claim: ""
  store: ""
  # A Secret whose key `key` has the file of `mooseng key`, which encrypts. A store needs it, and also the keys
  # AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, and AWS_ENDPOINT_URL or AWS_REGION.
  secret: ""
  schedule: "17 * * * *"
  # How many backups stay.
  last: 24
  # How long the chunkservers keep removed bytes for the backups. It should cover two runs of the schedule.
  keep: 3h
  podAnnotations: {}

# Copies of the files of all claims, by `mooseng send`. The first three values are as in `backup`; the Secret is needed.
copies:
  claim: ""
  store: ""
  secret: ""
  schedule: "37 * * * *"
  # Flags of `mooseng prune`, such as "--hourly 24 --daily 14". Without any, all copies stay.
  prune: ""
  podAnnotations: {}

# After the loss of masters' volumes. Read the guide first, and empty these values afterwards.
recovery:
  # The pod of the master that goes on alone, and the lost masters as `mooseng status` names them, such as [m1, m2].
  survivor: ""
  lost: []
  # The name of the backup to restore from the target of `backup`, or `newest`.
  backup: ""
  # The epoch of the restored cluster. Give it only if a chunkserver's log asks for one.
  epoch: ""

s3:
  # The number of gateways. They serve the volume /s3 at the Service RELEASE-s3, port 9426.
  replicas: 0
  # The user and group of all requests. Only the first installation with a gateway reads this value.
  owner: "1000:1000"
  # Further flags of `mooseng s3 serve`, such as [--domain=s3.example.com].
  args: []
  serviceType: ClusterIP
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  serviceAnnotations: {}

monitoring:
  # A ServiceMonitor and a PrometheusRule with the alerts, for the Prometheus Operator.
  enabled: false
  # The labels by which your Prometheus selects them.
  labels: {}
