# The pattern of Bitnami's chart: the user 1001, a read-only root, secrets in files, probes with curl, pods that start
# in order, and the scripts of Bitnami's image.
apiVersion: v1
kind: Secret
metadata: {name: mq}
stringData: {password: from-the-chart, cookie: Zr5tKw8NqB3xVm7LdC2hPy9GsJ4fEa6U}
---
apiVersion: v1
kind: Secret
metadata: {name: mq-config}
stringData:
  rabbitmq.conf: |
    default_user = admin
    loopback_users.admin = false
    cluster_name = mq
    cluster_formation.peer_discovery_backend = rabbit_peer_discovery_k8s
    cluster_formation.k8s.service_name = mq-headless
    cluster_partition_handling = autoheal
    prometheus.tcp.port = 9419
---
apiVersion: v1
kind: Service
metadata: {name: mq-headless}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: mq}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: mq}
spec:
  serviceName: mq-headless
  replicas: 3
  selector:
    matchLabels: {app: mq}
  template:
    metadata:
      labels: {app: mq}
    spec:
      securityContext: {fsGroup: 1001}
      initContainers:
        - name: plugins
          image: rabbitmq:management
          command: [bash, -ec, ". /opt/bitnami/scripts/liblog.sh; info copying; cp -r /opt/bitnami/rabbitmq/plugins/ /scratch/plugins"]
          securityContext: &restricted
            runAsUser: 1001
            runAsGroup: 1001
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: scratch, mountPath: /scratch}
      containers:
        - name: mq
          image: rabbitmq:management
          command: [/opt/bitnami/scripts/rabbitmq/entrypoint.sh, /opt/bitnami/scripts/rabbitmq/run.sh]
          securityContext: *restricted
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: RABBITMQ_NODE_NAME, value: "rabbit@$(POD).mq-headless.$(NAMESPACE).svc.cluster.local"}
            - {name: RABBITMQ_MNESIA_DIR, value: "/opt/bitnami/rabbitmq/.rabbitmq/mnesia/$(RABBITMQ_NODE_NAME)"}
            - {name: RABBITMQ_USE_LONGNAME, value: "true"}
            - {name: RABBITMQ_LOGS, value: "-"}
            - {name: RABBITMQ_USERNAME, value: admin}
            - {name: RABBITMQ_SECURE_PASSWORD, value: "yes"}
            - {name: RABBITMQ_PASSWORD_FILE, value: /opt/bitnami/rabbitmq/secrets/password}
            - {name: RABBITMQ_ERL_COOKIE_FILE, value: /opt/bitnami/rabbitmq/secrets/cookie}
            - {name: RABBITMQ_PLUGINS, value: "rabbitmq_management, rabbitmq_peer_discovery_k8s, rabbitmq_auth_backend_ldap"}
          livenessProbe:
            initialDelaySeconds: 120
            exec: {command: [bash, -ec, 'curl -f -u "admin:$(<$RABBITMQ_PASSWORD_FILE)" 127.0.0.1:15672/api/health/checks/virtual-hosts']}
          readinessProbe:
            exec: {command: [bash, -ec, 'curl -f -u "admin:$(<$RABBITMQ_PASSWORD_FILE)" 127.0.0.1:15672/api/health/checks/local-alarms']}
          lifecycle:
            preStop:
              exec: {command: [/opt/bitnami/scripts/rabbitmq/nodeshutdown.sh, -t, "120", -d, "false"]}
          volumeMounts:
            - {name: config, mountPath: /bitnami/rabbitmq/conf}
            - {name: secrets, mountPath: /opt/bitnami/rabbitmq/secrets}
            - {name: scratch, mountPath: /tmp, subPath: tmp}
            - {name: scratch, mountPath: /opt/bitnami/rabbitmq/etc/rabbitmq, subPath: etc}
            - {name: scratch, mountPath: /opt/bitnami/rabbitmq/var/lib/rabbitmq, subPath: lib}
            - {name: scratch, mountPath: /opt/bitnami/rabbitmq/.rabbitmq, subPath: home}
            - {name: scratch, mountPath: /opt/bitnami/rabbitmq/plugins, subPath: plugins}
            - {name: data, mountPath: /opt/bitnami/rabbitmq/.rabbitmq/mnesia}
      volumes:
        - {name: scratch, emptyDir: {}}
        - {name: config, projected: {sources: [{secret: {name: mq-config}}]}}
        - {name: secrets, projected: {sources: [{secret: {name: mq}}]}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
