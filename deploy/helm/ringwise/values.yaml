# Build the image from deploy/Containerfile, and push it to a registry of yours.
image:
  repository: ringwise
  tag: ""  # default: the version of the chart
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Raise it to add nodes. Before you lower it, let the last pods leave: ringwise leave POD.
replicas: 3
# So many pods found the cluster, and are its seeds. Do not change it later.
expect: 3
# Nodes in each pod, such as 4. Give `resources` a core and memory for each. Default: one node, with the name of its pod.
processes: null

# Pods always prefer different zones. If this is enabled, the zone of a pod is its rack, so the copies of a key are in different zones.
# Choose it at the first installation. If a pod comes back in another zone, `status` says so.
zones:
  enabled: false
  # While fewer zones have machines, a pod stays pending. Default: the length of `separatePods` if you set it.
  # Otherwise `helm install` sets 3, or `expect` if that is less, and `helm upgrade` keeps what is set. It needs Kubernetes 1.28.
  min: null
  # The numbers of the pods that must be in different zones. Default: `helm install` takes the first three, or `min`, and
  # `helm upgrade` takes pods that are in different zones. `helm template` cannot see where the pods are, so it separates
  # none. Set [0, 1, 2] for a new cluster whose zones may not all have machines yet.
  separatePods: null
  # The label of a pod that names its zone. In Kubernetes 1.33, the feature gate copies only topology.k8s.io/zone, which you would
  # have to give to the machines.
  label: topology.kubernetes.io/zone
  # Kubernetes 1.35 copies that label from the machine. Set this if a webhook does so in an older one, or the feature gate
  # PodTopologyLabelsAdmission in 1.34. A pod without the label reports the condition rack_empty.
  podsHaveLabel: false

# With a delay such as 30m, a pod that is down for so long is given up, and a pod with an empty volume is refilled. "off" ends
# that. Writes at the level `one` may be lost. Default: the cluster keeps its setting, which is off at first.
healAfter: null

# Applications get `password`. Only `admin-password` may change members and buckets, or back up.
passwords:
  existingSecret: ""  # with these two keys. Default: random passwords, in a secret with the name of the StatefulSet
tls:
  existingSecret: ""  # with the keys tls.crt, tls.key and ca.crt, as cert-manager makes them

# Any other option of `ringwise serve`, such as {sync: periodic, cache-mb: 1024}.
options: {}
listen: 0.0.0.0  # "::" in a cluster with IPv6
clusterDomain: cluster.local

storage:
  size: 20Gi
  className: ""
# A node uses one core, and sizes its caches by the limit of its memory.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

# required: never two pods on one machine. preferred: for a trial on fewer machines than pods.
antiAffinity: required
nodeSelector: {}
tolerations: []
podAnnotations: {}

# A CronJob saves the cluster to S3, or to a store that speaks its protocol. While members are down, it saves the others.
backup:
  url: ""  # such as s3://vault/ringwise. It is for this cluster alone. Default: no backups
  schedule: "17 3 * * *"
  keep: 7  # complete backups, and as many partial ones
  keepDaily: 0  # For so many days, one backup of each stays, too.
  incremental: false  # Only new files are uploaded. No lifecycle rule may then expire the objects under the URL.
  existingSecret: ""  # with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Its keys become variables
  env: {}  # such as {AWS_REGION: eu-central-1}, or AWS_ENDPOINT_URL
  serviceAccountName: ""  # of yours, in the place of the secret, if it has a role with access
  resources:
    requests: {cpu: 200m, memory: 256Mi}
    limits: {memory: 1Gi}

# While it is enabled, it owns the number of replicas. It deletes the volume of each pod that it has drained.
# `min` and `max` count pods. With `processes`, the capacities in `options` are those of one process.
autoscaler:
  enabled: false
  min: 3
  max: 9
  # Nothing else may lower the replicas, not even `helm rollback`. This installs a ValidatingAdmissionPolicy, which needs
  # Kubernetes 1.30, and rights beyond the namespace.
  guard: true
  options: {}  # of `ringwise autoscale`, such as {node-requests: 30000}
  resources:
    requests: {cpu: 50m, memory: 192Mi}
    limits: {memory: 384Mi}
