# Three nodes on Kubernetes, each with a disk of its own:
#
#   kubectl create secret generic warren --from-literal=user=admin --from-literal=password=… \
#       --from-file=secret=<(head -c 33 /dev/urandom | base64)
#   kubectl apply --filename deploy/kubernetes/warren.yaml
#
# `image` below has to name where your cluster finds the image (deploy/container).
# Clients connect to the service `warren`. docs/install.md covers scaling,
# volume expansion and upgrades.

# The nodes discover each other through this Service. It must list pods that are not ready:
# a node without a majority counts the addresses to learn whether pods remain to be created.
apiVersion: v1
kind: Service
metadata:
  name: warren-nodes
  labels: {app.kubernetes.io/name: warren}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: warren}
  ports:
    - {name: peer, port: 7100}
    - {name: catalog, port: 7200}
    - {name: gossip, port: 7200, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata:
  name: warren
  labels: {app.kubernetes.io/name: warren}
spec:
  selector: {app.kubernetes.io/name: warren}
  ports:
    - {name: amqp, port: 5672, appProtocol: amqp}
    - {name: http, port: 15672, appProtocol: http}
    - {name: metrics, port: 15692, appProtocol: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: warren
  labels: {app.kubernetes.io/name: warren}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: warren}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: warren
  labels: {app.kubernetes.io/name: warren}
spec:
  serviceName: warren-nodes
  replicas: 3
  selector:
    matchLabels: {app.kubernetes.io/name: warren}
  # Mirrors catch up before the next pod is stopped.
  minReadySeconds: 10
  template:
    metadata:
      labels: {app.kubernetes.io/name: warren}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A node that stops hands its queues over first, and waits for mirrors for WARREN_NODE__STOP_WAIT.
      terminationGracePeriodSeconds: 360
      affinity:
        podAntiAffinity:
          # Two nodes on one machine would go together, and with them the majority.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app.kubernetes.io/name: warren}}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector: {matchLabels: {app.kubernetes.io/name: warren}}
      securityContext:
        runAsNonRoot: true
        runAsUser: 5672
        runAsGroup: 5672
        fsGroup: 5672
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: warren
          image: warren
          imagePullPolicy: IfNotPresent
          env:
            - name: WARREN_NODE__NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # Pods have this label from Kubernetes 1.35 on; before, it is empty.
            - name: WARREN_NODE__ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - name: ADDRESS
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - {name: WARREN_HTTP__ADVERTISE, value: "$(ADDRESS):15672"}
            - {name: WARREN_PEER__LISTEN, value: "0.0.0.0:7100"}
            - {name: WARREN_PEER__ADVERTISE, value: "$(ADDRESS):7100"}
            - {name: WARREN_MEMBERSHIP__LISTEN, value: "0.0.0.0:7200"}
            - {name: WARREN_MEMBERSHIP__ADVERTISE, value: "$(ADDRESS):7200"}
            - {name: WARREN_CLUSTER__SEEDS, value: '["warren-nodes:7200"]'}
            # How many nodes the cluster begins with; later ones join it.
            - {name: WARREN_CLUSTER__EXPECTED_SIZE, value: "3"}
            - {name: WARREN_CLUSTER__SECRET_FILE, value: /etc/warren/secret}
            - {name: WARREN_NODE__STOP_WAIT, value: "5m"}
            - name: WARREN_USERS__DEFAULT_USER
              valueFrom: {secretKeyRef: {name: warren, key: user}}
            - name: WARREN_USERS__DEFAULT_PASSWORD
              valueFrom: {secretKeyRef: {name: warren, key: password}}
          ports:
            - {name: amqp, containerPort: 5672}
            - {name: http, containerPort: 15672}
            - {name: metrics, containerPort: 15692}
            - {name: peer, containerPort: 7100}
            - {name: catalog, containerPort: 7200}
            - {name: gossip, containerPort: 7200, protocol: UDP}
          livenessProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Fails on a node without a majority, unless that would keep the StatefulSet from
          # creating the missing pods. Do not use /health here: a cold start would never finish.
          readinessProbe:
            httpGet: {path: /health/ready, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            # Until the service sends no new clients here.
            preStop: {exec: {command: [sleep, "5"]}}
          resources:
            requests: {cpu: "1", memory: 2Gi}
            # Publishers are held back at 40 % of it.
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: data, mountPath: /var/lib/warren}
            - {name: secret, mountPath: /etc/warren, readOnly: true}
      volumes:
        - name: secret
          # Mode 440: the node reads it by its group.
          secret: {secretName: warren, defaultMode: 288, items: [{key: secret, path: secret}]}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}
