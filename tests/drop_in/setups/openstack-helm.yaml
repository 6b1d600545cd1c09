# The pattern of openstack-helm's chart: all pods start in parallel, and a script lets each new pod join after its
# predecessors, which it checks with `--node` and at their ports.
apiVersion: v1
kind: Secret
metadata: {name: bus}
stringData: {cookie: Vb7nQ2xLc9RkT4mWz6HdJ8sFp3YgA5eU}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: bus-etc}
data:
  enabled_plugins: "[rabbitmq_management,rabbitmq_peer_discovery_k8s,rabbitmq_prometheus]."
  rabbitmq-env.conf: SERVER_ADDITIONAL_ERL_ARGS="+S 1:1"
  rabbitmq.conf: |
    cluster_formation.peer_discovery_backend = rabbit_peer_discovery_k8s
    cluster_formation.k8s.address_type = hostname
    cluster_formation.node_cleanup.only_log_warning = true
    cluster_partition_handling = autoheal
    listeners.tcp.1 = :::5672
    management.listener.ip = ::
    management.listener.port = 15672
    management.load_definitions = /var/lib/rabbitmq/definitions.json
---
apiVersion: v1
kind: ConfigMap
metadata: {name: bus-bin}
data:
  prepare.sh: |
    #!/bin/sh -e
    cd /var/lib/rabbitmq
    install --mode 600 /secret/cookie .erlang.cookie
    echo '{"vhosts": [{"name": "/"}], "users": [{"name": "admin", "password": "from-the-chart", "tags": "administrator"}],
      "permissions": [{"user": "admin", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}]}' >definitions.json
    chown --recursive rabbitmq .
  start.sh: |
    #!/bin/bash -e
    ordinal=${POD##*-}
    host() { echo "${POD%-*}-$1.${RABBITMQ_NODENAME#*.}"; }
    answers() {
        rabbitmq-diagnostics node_health_check -n "rabbit@$1" -t 10 || return
        for port in 5672 15672 25672; do (: <"/dev/tcp/$1/$port") || return; done
    }
    if ((ordinal > 0)) && [[ ! -d /var/lib/rabbitmq/mnesia ]]; then
        for ((earlier = 0; earlier < ordinal; earlier++)); do
            until answers "$(host $earlier)" &>/dev/null; do sleep 0.5; done
        done
        rabbitmq-server &
        until rabbitmqctl -q cluster_status &>/dev/null; do sleep 0.5; done
        until rabbitmqctl -l --node "rabbit@$(host 0)" -q cluster_status | grep -q "$RABBITMQ_NODENAME"; do sleep 0.5; done
        rabbitmqctl shutdown
    fi
    ((ordinal > 0)) || rabbitmqctl force_boot
    touch /tmp/has-joined
    exec rabbitmq-server
---
apiVersion: v1
kind: Service
metadata: {name: bus}
spec:
  clusterIP: None
  selector: {app: bus}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: bus}
spec:
  serviceName: bus
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: bus}
  template:
    metadata:
      labels: {app: bus}
    spec:
      securityContext: {runAsUser: 999}
      initContainers:
        - name: prepare
          image: rabbitmq:management
          command: [/scripts/prepare.sh]
          securityContext: {runAsUser: 0, readOnlyRootFilesystem: true}
          volumeMounts:
            - {name: bin, mountPath: /scripts}
            - {name: secret, mountPath: /secret}
            - {name: data, mountPath: /var/lib/rabbitmq}
      containers:
        - name: bus
          image: rabbitmq:management
          command: [/tmp/start.sh]
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: RABBITMQ_USE_LONGNAME, value: "true"}
            - {name: RABBITMQ_NODENAME, value: "rabbit@$(POD).bus.$(NAMESPACE).svc.cluster.local"}
          readinessProbe:
            exec: {command: [sh, -c, test -e /tmp/has-joined && rabbitmqctl ping]}
          lifecycle:
            preStop:
              exec: {command: [rabbitmqctl, stop_app]}
          securityContext: {allowPrivilegeEscalation: false}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: data, mountPath: /var/lib/rabbitmq}
            - {name: bin, mountPath: /tmp/start.sh, subPath: start.sh}
            - {name: etc, mountPath: /etc/rabbitmq/enabled_plugins, subPath: enabled_plugins}
            - {name: etc, mountPath: /etc/rabbitmq/rabbitmq.conf, subPath: rabbitmq.conf}
            - {name: etc, mountPath: /etc/rabbitmq/rabbitmq-env.conf, subPath: rabbitmq-env.conf}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: bin, configMap: {name: bus-bin, defaultMode: 0555}}
        - {name: etc, configMap: {name: bus-etc}}
        - {name: secret, secret: {secretName: bus}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
