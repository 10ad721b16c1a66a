# SPDX-License-Identifier: Apache-2.0
# The chart takes the values of comqtt's chart. docs/internals/details/containers.md lists what differs.

# single: one broker in a Deployment. cluster: a StatefulSet. docs/containers.md says how to change it later.
mode: single
# The nodes of a cluster: an odd number up to 31. docs/containers.md says how to scale.
replicaCount: 3
# Lets every client in while config.auth.way is 0. Without it, only the users in the secret's file users.yml get in.
allowAnonymous: false
# Runs a pod that waits for a backup, in place of the brokers. docs/containers.md has the steps.
restore: false

# A Job that runs `corqtt --check` before each installation, upgrade and rollback.
check:
  enabled: true
  # Default: small requests, and the broker's limits.
  resources: {}

image:
  # Build configs/docker/Dockerfile, and push it to a registry of yours.
  repository: corqtt
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

nameOverride: ""
fullnameOverride: ""
serviceAccount:
  create: true
  annotations: {}
  name: ""
  # Mounts the account's token. Default: if `config` or `secret.data` names a file in /var/run/secrets/kubernetes.io/serviceaccount.
  automount: null
podAnnotations: {}
podLabels: {}
# Variables of the broker: a list as in a container, or a map of names to values or to {valueFrom: ...}.
# CORQTT_* variables override `config`. The Services follow only `config`, so set the listeners there.
env: null
envFrom: []
# Further volumes, as a pod has them, and where the broker mounts them.
extraVolumes: []
extraVolumeMounts: []
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  runAsNonRoot: true
  runAsUser: 1000
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities:
    drop: [ALL]
# Without limits, the broker sizes itself by the machine: a shard per CPU, and up to half of the memory.
resources:
  requests:
    cpu: 100m
    memory: 128Mi
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
# Must be above config.mqtt.limits.drain-timeout. Below 40, the default of that key shrinks to fit.
# Raise both if a pod needs more than 20 s to hand over its sessions.
terminationGracePeriodSeconds: 45

# A probe without a handler of its own asks /healthz, or /readyz for readiness; in a cluster /readyz?rollout.
startupProbe:
  enabled: true
  periodSeconds: 2
  timeoutSeconds: 3
  failureThreshold: 75
livenessProbe:
  enabled: true
  periodSeconds: 20
  timeoutSeconds: 5
  failureThreshold: 5
readinessProbe:
  enabled: true
  periodSeconds: 5
  timeoutSeconds: 3
  failureThreshold: 3

# The MQTT Service has the ports whose type is that of service.mqtt. Other ports of the type ClusterIP are in the Service NAME-internal,
# and each remaining port has a Service of its own, such as NAME-ws. A Service gets the annotations of its ports.
# A port may also have externalTrafficPolicy and loadBalancerSourceRanges. They apply to all ports of its Service.
service:
  mqtt: {type: ClusterIP, port: 1883, nodePort: "", annotations: {}}
  ws: {type: ClusterIP, port: 1882, nodePort: "", annotations: {}}
  dashboard: {type: ClusterIP, port: 8080, nodePort: "", annotations: {}}
  # With a certificate. The default type is that of service.mqtt.
  tls: {type: "", port: 8883, nodePort: "", annotations: {}}
  # With config.mqtt.quic. The default type is that of service.mqtt.
  quic: {type: "", port: 14567, nodePort: "", annotations: {}}
  # The Service through which the pods of a cluster find each other.
  headless: {annotations: {}}
  # Restarts the pods, and keeps all clients away from them, for a last backup. The Services keep their addresses.
  paused: false

# To the dashboard's port.
ingress:
  enabled: false
  className: ""
  annotations: {}
  hosts:
    - host: corqtt.local
      paths:
        - {path: /, pathType: Prefix}
  tls: []

gateway:
  enabled: false
  # For a route that names none.
  parentRefs: []
  # An HTTPRoute to the dashboard's port.
  api:
    enabled: true
    parentRefs: []
    hostnames: []
    matches:
      - path: {type: PathPrefix, value: /}
    annotations: {}
  # A TCPRoute to the MQTT port.
  mqtt:
    enabled: false
    parentRefs: []
    annotations: {}

# Adds MQTT over TLS, with the certificate of a Secret or of cert-manager.
tls:
  enabled: false
  existingSecret: ""
  certManager:
    enabled: false
    issuerRef: {name: "", kind: ClusterIssuer}
    dnsNames: []
    # Adds the names of the Services, which only a private issuer signs. Default: if dnsNames is empty, or the certificate has them already.
    serviceNames: null

# The settings file, with any key of configs/SETTINGS.md. It is rendered as a template.
config:
  # Without storage-way, a new volume gets fjall, and a volume with a redb store keeps it.
  storage-path: /data/comqtt.db
  auth:
    way: 0
  mqtt:
    tcp: ":1883"
    ws: ":1882"
    http: ":8080"
  log:
    format: json

cluster:
  # TCP and UDP.
  gossipPort: 7946
  # UDP: the links between nodes.
  grpcPort: 17946
  queueDepth: 10240
  # 1 or 3 copies of each pod's store. Default: 3 for a new cluster; an upgraded one keeps what it has.
  replicas: null
  # A Secret with the key `secret`. Default: one is generated at installation. Name one if you use `helm template` or Argo CD.
  existingSecret: ""
  domain: cluster.local
  # Never two nodes on one machine, instead of preferably not.
  hardAntiAffinity: false
  # Pods are spread by this label of the machines, and the copies of a store by the same label of the pods. Kubernetes 1.35 and
  # later copy the default label to each pod. Empty: no zones.
  zoneLabel: topology.kubernetes.io/zone
  podDisruptionBudget:
    enabled: true
  # Accepted without effect, as are discoveryWay, grpcEnable, raftImpl and the pool settings.
  raftPort: 8946

# The volume at /data. A cluster needs it, with room for copies of two other pods' stores.
persistence:
  enabled: true
  storageClass: ""
  accessModes: [ReadWriteOnce]
  # docs/containers.md says how to enlarge the volumes of a cluster.
  size: 5Gi
  annotations: {}

# Files in /etc/comqtt/secrets, by name.
secret:
  create: false
  existingSecret: ""
  data: {}

# Scrapes with a generated token, unless config.dashboard.public-metrics is set.
serviceMonitor:
  enabled: false
  namespace: ""
  interval: 30s
  scrapeTimeout: 10s
  labels: {}
  # {name, key} of a token of your own, if you set config.dashboard.tokens-file.
  tokenSecret: {}
  # How Prometheus verifies the certificate, if you set config.dashboard.tls.
  tlsConfig: {}

# The pod of `helm test`.
tests:
  enabled: true
  image:
    repository: eclipse-mosquitto
    tag: "2"
