# warren.yaml with TLS for every protocol, and with Kafka and stream clients outside Kubernetes:
#
#   kubectl create secret tls warren-tls --cert=server.pem --key=server-key.pem
#   kubectl apply --kustomize deploy/kubernetes
#
# Replace example.com with your domain, and point warren-N.example.com at the load balancer of the
# Service warren-N-external. docs/getting-started/install.md lists the names that the certificate needs.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [warren.yaml, external.yaml]
patches:
  - target: {kind: Service, name: warren}
    patch: |
      - {op: add, path: /spec/ports/-, value: {name: amqps, port: 5671}}
      - {op: add, path: /spec/ports/-, value: {name: kafka-tls, port: 9093}}
      - {op: add, path: /spec/ports/-, value: {name: stream-tls, port: 5551}}
      - {op: add, path: /spec/ports/-, value: {name: mqtts, port: 8883}}
      - {op: add, path: /spec/ports/-, value: {name: stomps, port: 61614}}
      - {op: add, path: /spec/ports/-, value: {name: web-mqtt-tls, port: 15676}}
      - {op: add, path: /spec/ports/-, value: {name: web-stomp-tls, port: 15673}}
      - {op: add, path: /spec/ports/-, value: {name: web-amqp-tls, port: 15677}}
  # These patches append, because a variable can refer only to earlier ones.
  - target: {kind: StatefulSet, name: warren}
    patch: |
      - {op: add, path: /spec/template/spec/volumes/-, value: {name: tls, secret: {secretName: warren-tls, defaultMode: 288}}}
      - {op: add, path: /spec/template/spec/containers/0/volumeMounts/-, value: {name: tls, mountPath: /etc/warren-tls, readOnly: true}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: WARREN_TLS__CERTIFICATE, value: "/etc/warren-tls/tls.crt"}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: WARREN_TLS__KEY, value: "/etc/warren-tls/tls.key"}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: WARREN_TLS__LISTEN, value: "[::]:5671"}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: WARREN_KAFKA__TLS_LISTEN, value: "[::]:9093"}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: WARREN_STREAM__TLS_LISTEN, value: "[::]:5551"}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: WARREN_MQTT__TLS_LISTEN, value: "[::]:8883"}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: WARREN_STOMP__TLS_LISTEN, value: "[::]:61614"}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: WARREN_WEB_MQTT__TLS_LISTEN, value: "[::]:15676"}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: WARREN_WEB_STOMP__TLS_LISTEN, value: "[::]:15673"}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: WARREN_WEB_AMQP__TLS_LISTEN, value: "[::]:15677"}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: WARREN_KAFKA__EXTERNAL_TLS_LISTEN, value: "[::]:9095"}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: WARREN_KAFKA__EXTERNAL_HOST, value: "$(WARREN_NODE__NAME).example.com"}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: WARREN_STREAM__EXTERNAL_TLS_LISTEN, value: "[::]:5553"}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: WARREN_STREAM__EXTERNAL_HOST, value: "$(WARREN_NODE__NAME).example.com"}}
