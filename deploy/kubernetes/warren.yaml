# Three nodes on Kubernetes, each with a disk of its own:
#
#   kubectl create secret generic warren --from-literal=user=admin --from-literal=password=… \
#       --from-file=secret=<(head -c 33 /dev/urandom | base64)
#   kubectl apply --filename deploy/kubernetes/warren.yaml
#
# `image` below has to name where your cluster finds the image (deploy/container).
# Clients connect to the service `warren`. kustomization.yaml adds TLS and clients outside
# Kubernetes. docs/getting-started/install.md covers scaling, volume expansion and upgrades.

# The nodes discover each other through this Service. It must list pods that are not ready,
# because a node becomes ready only after it has found a majority.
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
    - {name: kafka, port: 9092}
    - {name: stream, port: 5552}
    - {name: mqtt, port: 1883}
    - {name: stomp, port: 61613}
    - {name: web-mqtt, port: 15675}
    - {name: web-stomp, port: 15674}
    - {name: web-amqp, port: 15678}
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
  # Run `warren node decommission` for the last pods before you lower this number.
  replicas: 3
  selector:
    matchLabels: {app.kubernetes.io/name: warren}
  # With OrderedReady, no pod would be recreated while an earlier one is down.
  podManagementPolicy: Parallel
  # Mirrors catch up before the next pod is stopped.
  minReadySeconds: 10
  template:
    metadata:
      labels: {app.kubernetes.io/name: warren}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A node that stops hands its queues over first, and waits for mirrors for WARREN_NODE__STOP_WAIT.
      terminationGracePeriodSeconds: 600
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
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # The node adds the brackets of an IPv6 address.
            - name: ADDRESS
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - {name: WARREN_HTTP__ADVERTISE, value: "$(ADDRESS):15672"}
            - {name: WARREN_PEER__LISTEN, value: "[::]:7100"}
            - {name: WARREN_PEER__ADVERTISE, value: "$(ADDRESS):7100"}
            - {name: WARREN_MEMBERSHIP__LISTEN, value: "[::]:7200"}
            - {name: WARREN_MEMBERSHIP__ADVERTISE, value: "$(ADDRESS):7200"}
            - {name: WARREN_KAFKA__LISTEN, value: "[::]:9092"}
            - {name: WARREN_STREAM__LISTEN, value: "[::]:5552"}
            - {name: WARREN_MQTT__LISTEN, value: "[::]:1883"}
            - {name: WARREN_STOMP__LISTEN, value: "[::]:61613"}
            - {name: WARREN_WEB_MQTT__LISTEN, value: "[::]:15675"}
            - {name: WARREN_WEB_STOMP__LISTEN, value: "[::]:15674"}
            - {name: WARREN_WEB_AMQP__LISTEN, value: "[::]:15678"}
            # Kafka and stream clients connect to each pod.
            - {name: WARREN_KAFKA__ADVERTISED_HOST, value: "$(WARREN_NODE__NAME).warren-nodes.$(NAMESPACE).svc"}
            - {name: WARREN_STREAM__ADVERTISED_HOST, value: "$(WARREN_NODE__NAME).warren-nodes.$(NAMESPACE).svc"}
            - {name: WARREN_CLUSTER__SEEDS, value: '["warren-nodes:7200"]'}
            # The pods of the first installation. No cluster forms without them, so pods that are added
            # during an outage wait. Do not change this list when you scale: that would start a rollout.
            - {name: WARREN_CLUSTER__FOUNDERS, value: '["warren-0", "warren-1", "warren-2"]'}
            - {name: WARREN_CLUSTER__SECRET_FILE, value: /etc/warren/secret}
            - {name: WARREN_NODE__STOP_WAIT, value: "5m"}
            - name: WARREN_USERS__DEFAULT_USER
              valueFrom: {secretKeyRef: {name: warren, key: user}}
            - name: WARREN_USERS__DEFAULT_PASSWORD
              valueFrom: {secretKeyRef: {name: warren, key: password}}
          ports:
            - {name: amqp, containerPort: 5672}
            - {name: kafka, containerPort: 9092}
            - {name: stream, containerPort: 5552}
            - {name: mqtt, containerPort: 1883}
            - {name: stomp, containerPort: 61613}
            - {name: web-mqtt, containerPort: 15675}
            - {name: web-stomp, containerPort: 15674}
            - {name: web-amqp, containerPort: 15678}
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
          readinessProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            # A rollout does not wait for other pods that are down, and older versions of Kubernetes
            # ignore minReadySeconds. This hook waits up to four minutes for those pods and for mirrors
            # that are catching up. The pause lets the Service stop sending new clients here. It comes
            # first, so that no other pod begins to stop between the last check and this pod's stop.
            preStop:
              exec:
                command:
                  - bash
                  - -c
                  - |
                    is_needed() {
                      exec 3<>/dev/tcp/127.0.0.1/15672 && printf 'GET /health/stoppable HTTP/1.0\r\n\r\n' >&3 &&
                        read -r -t 5 _ status _ <&3 && [[ $status == 503 ]] && grep -q 'stopping this node' <&3
                    }
                    sleep 5
                    while ((SECONDS < 245)) && is_needed; do sleep 1; done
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
