# The pattern of third-party Helm charts for RabbitMQ's image: a ConfigMap replaces /etc/rabbitmq, an
# init container writes the cookie, the node has a long name, and all probes run a command.
apiVersion: v1
kind: Secret
metadata: {name: broker}
stringData: {password: from-the-chart, cookie: hT4kQz9WbN2mXc7RvL5pYd8sGf3JaE6u}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: broker}
data:
  enabled_plugins: "[rabbitmq_management,rabbitmq_prometheus]."
  rabbitmq.conf: |
    loopback_users.guest = false
    listeners.tcp.default = 5672
    management.tcp.port = 15672
    management_agent.disable_metrics_collector = false
    total_memory_available_override_value = 2147483648
    vm_memory_high_watermark.relative = 0.5
    queue_master_locator = min-masters
---
apiVersion: v1
kind: Service
metadata: {name: broker-nodes}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: broker}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: broker}
spec:
  serviceName: broker-nodes
  replicas: 1
  selector:
    matchLabels: {app: broker}
  template:
    metadata:
      labels: {app: broker}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      initContainers:
        - name: cookie
          image: rabbitmq:management
          command: [sh, -c, 'cd /var/lib/rabbitmq && rm -f .erlang.cookie && echo "$COOKIE" >.erlang.cookie && chmod 400 .erlang.cookie']
          env:
            - name: COOKIE
              valueFrom: {secretKeyRef: {name: broker, key: cookie}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/rabbitmq}
      containers:
        - name: broker
          image: rabbitmq:management
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: RABBITMQ_LOGS, value: "-"}
            - {name: RABBITMQ_USE_LONGNAME, value: "true"}
            - {name: RABBITMQ_NODENAME, value: "rabbit@$(POD).broker-nodes.$(NAMESPACE).svc.cluster.local"}
            - {name: RABBITMQ_DEFAULT_USER, value: admin}
            - name: RABBITMQ_DEFAULT_PASS
              valueFrom: {secretKeyRef: {name: broker, key: password}}
          livenessProbe:
            exec: {command: [/bin/bash, -ec, rabbitmq-diagnostics -q ping]}
          readinessProbe:
            exec: {command: [/bin/bash, -ec, rabbitmq-diagnostics -q check_running && rabbitmq-diagnostics -q check_local_alarms]}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: data, mountPath: /var/lib/rabbitmq}
            - {name: config, mountPath: /etc/rabbitmq}
            - {name: logs, mountPath: /var/log/rabbitmq}
      volumes:
        - {name: config, configMap: {name: broker}}
        - {name: logs, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
