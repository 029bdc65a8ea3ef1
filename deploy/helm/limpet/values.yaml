# Number of nodes: 1, 3 or 5. A cluster of three nodes survives the failure of one node, and a cluster of five the failure of two.
# Nodes must leave the cluster before you lower this number: see docs/cluster/kubernetes.md.
replicas: 3

image:
  # Build the image with deploy/Dockerfile.
  repository: limpet
  # The default is the appVersion of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The secret with the cluster key, which all nodes share. Create it with:
# kubectl create secret generic limpet-cluster-key --from-literal=cluster.key="$(limpet keygen)"
clusterKey:
  secret: limpet-cluster-key

# TLS for the ports that workers and clients use. The secret must have the type kubernetes.io/tls. Its certificate must be valid for
# each name that clients connect to, such as limpet.NAMESPACE.svc.
tls:
  enabled: true
  secret: limpet-tls
  # If true, the gRPC port only accepts clients with a certificate that is signed by ca.crt of the secret. To require one for
  # HTTP too, add the setting http-without-cert: false. The readiness probe then uses tls.crt, which must be such a client certificate.
  clientCertificates: false

# The address of the cluster that new tokens contain. The default is the name of the service.
broadcastAddress: ""

# More settings of `limpet server`, for example {lease-ttl: 30s}. They take precedence over the settings of the chart.
# With the setting browser, the service and the network policy get the port for browsers.
settings: {}

# An ingress for the port for browsers. Its hosts are the host of the setting browser-url, and all hosts under the setting port-domain.
# See "Let browsers in" in docs/cluster/kubernetes.md.
ingress:
  enabled: false
  # The default is the default ingress class of the Kubernetes cluster.
  className: ""
  # The secret with a certificate for these hosts. Leave it empty if the controller has the certificate.
  tlsSecret: ""
  annotations: {}

storage:
  # Stored classes can use a third of this size. Choose 50Gi or more for production, before you install: see "Size of the volumes"
  # in docs/cluster/kubernetes.md. The default stays, because Kubernetes refuses an upgrade that changes the size.
  size: 10Gi
  # The default is the default storage class of the Kubernetes cluster. Use a fast disk, because each log entry is written to it.
  className: ""

resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 4Gi

# hard: never run two nodes on the same machine. soft: do so if there are too few machines, for example in a test cluster.
antiAffinity: hard
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []

podAnnotations: {}
podLabels: {}
priorityClassName: ""

# How the chart keeps an upgrade from stopping a node while another one is down.
# policy: an admission policy pauses the upgrade. Helm needs the right to create it, which applies to the whole Kubernetes cluster.
# Before Kubernetes 1.30, this is the same as check.
# check: `helm upgrade` fails if a pod is down when it begins. It doesn't notice pods that fail later.
# none: the upgrade doesn't wait for other pods.
# `helm upgrade` always refuses to remove the pod of a node that has not left the cluster. With policy, Kubernetes refuses it too.
upgradeGuard: policy

# Whether to create a network policy. It allows connections to port 7078, which only nodes use, only from other pods of this release. The
# other ports are open to everyone. This includes the gossip port 7946, because workers' agents use it too.
networkPolicy: true
