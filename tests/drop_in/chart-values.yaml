# Sets every optional value of the Helm chart, except for `archive`.
image: {repository: warren, tag: "1", pullSecrets: [registry]}
replicas: 1
auth: {existingSecret: credentials}
config: |
  [amqp]
  channel-max = 9
  # The chart overrides this.
  listen = "127.0.0.1:5000"
policy: |
  [[policy]]
  name = "from-the-chart"
  pattern = ".*"
  mode = "mirror"
env:
  - {name: WARREN_AMQP__HEARTBEAT, value: 20s}
tls: {secretName: certificate}
kafka: {enabled: true}
stream: {enabled: true}
external: {enabled: true, domain: example.com, annotations: {team: shop}}
webAmqp: {enabled: true}
mqtt: {enabled: true}
webMqtt: {enabled: true}
stomp: {enabled: true}
webStomp: {enabled: true, origins: ["https://shop.example"]}
persistence: {size: 1Gi, storageClass: fast}
serviceAccountName: broker
separateMachines: false
nodeSelector: {disk: ssd}
tolerations:
  - {key: dedicated, operator: Exists}
podAnnotations: {team: shop}
service:
  type: LoadBalancer
  annotations: {team: shop}
podMonitor:
  enabled: true
  labels: {release: prometheus}
