image:
  # The default image of deploy/container/Dockerfile, in a registry that the cluster can reach. Required.
  repository: ""
  tag: latest
  pullPolicy: IfNotPresent
  # Names of Secrets with registry credentials.
  pullSecrets: []

# Number of nodes. A cluster serves while a majority of them is up, and a new one forms when all are up.
# Run `warren node decommission` for the last pods before you lower it.
replicas: 3

# The administrator that is created when the cluster forms. Later changes have no effect.
auth:
  user: admin
  # If empty, the first installation generates a password.
  password: ""
  # A Secret with the keys `user`, `password` and `secret` (the cluster secret), used instead of a generated one. It is
  # required for tools that only render the chart, such as Argo CD: each rendering would generate a new cluster secret.
  existingSecret: ""

# The text of warren.toml. The chart sets the node's name, data directory, addresses, seeds and secret, which override this text.
config: ""
# The text of a policy file. Nodes apply changes without a restart. Primary-backup needs `clients = "any"`.
policy: ""
# Further environment variables, in the format of a container's `env`.
env: []

tls:
  # A Secret of type kubernetes.io/tls. It enables AMQP over TLS on port 5671, beside the plain port.
  secretName: ""

# The bucket for queues whose policy sets `archive`. Set the other options of `[archive]` in `config`.
archive:
  # s3://BUCKET/PREFIX. If empty, nothing is archived.
  url: ""
  # The URL of an S3-compatible service. If empty, Amazon S3.
  endpoint: ""
  region: ""
  # A Secret whose key `credentials` holds an AWS credentials file. Nodes apply changes without a restart.
  secretName: ""
  # Requests credentials from the platform instead, usually those of `serviceAccountName`.
  instanceCredentials: false

# An existing service account for the pods. If empty, the namespace's default.
serviceAccountName: ""

kafka:
  # Kafka's protocol on port 9092, and with `tls.secretName` also over TLS on port 9093.
  enabled: false
stream:
  # The stream protocol on port 5552, and with `tls.secretName` also over TLS on port 5551.
  enabled: false

# A Service per pod for Kafka and stream clients outside Kubernetes. With `tls.secretName`, it accepts only TLS.
external:
  enabled: false
  # LoadBalancer or NodePort.
  type: LoadBalancer
  # LoadBalancer: clients are directed to POD.DOMAIN, which must resolve to that pod's load balancer. The ports are 9094 for
  # Kafka and 5554 for streams, or 9095 and 5553 with TLS.
  domain: ""
  # NodePort: the name that clients are directed to. If empty, the IP address of the pod's machine.
  host: ""
  # NodePort: pod N uses this port + 2N for Kafka, and the next one for streams.
  firstNodePort: 30100
  annotations: {}

mqtt:
  # MQTT on port 1883, and with `tls.secretName` also over TLS on port 8883.
  enabled: false
webMqtt:
  # MQTT over WebSocket on port 15675, and with `tls.secretName` also over TLS on port 15676.
  enabled: false
  # The origins whose pages may connect.
  origins: ["*"]
stomp:
  # STOMP on port 61613, and with `tls.secretName` also over TLS on port 61614.
  enabled: false
webStomp:
  # STOMP over WebSocket on port 15674, and with `tls.secretName` also over TLS on port 15673.
  enabled: false
  # The origins whose pages may connect.
  origins: ["*"]
webAmqp:
  # AMQP 1.0 over WebSocket on port 15678, and with `tls.secretName` also over TLS on port 15677.
  enabled: false
  # The origins whose pages may connect.
  origins: ["*"]

persistence:
  size: 20Gi
  # If empty, the cluster's default class.
  storageClass: ""

# Publishers are blocked at 40% of the memory limit.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

# Schedules each node on its own machine. Turn it off only for evaluation: one machine could then hold a majority.
separateMachines: true
nodeSelector: {}
tolerations: []
podAnnotations: {}

service:
  type: ClusterIP
  annotations: {}

podMonitor:
  # Creates a PodMonitor for the Prometheus Operator.
  enabled: false
  labels: {}
