{{- $name := include "warren.name" . }}
{{- $secret := include "warren.secretName" . }}
{{- $external := .Values.external | default dict }}
{{- $archive := .Values.archive | default dict }}
{{- include "warren.checkScaleDown" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "warren.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels: {{- include "warren.selector" . | nindent 6 }}
  # With OrderedReady, no pod would be recreated while an earlier one is down.
  podManagementPolicy: Parallel
  # Mirrors catch up before the next pod is stopped.
  minReadySeconds: 10
  # Nothing in the template may depend on the number of pods, or scaling would also start a rollout.
  template:
    metadata:
      labels: {{- include "warren.selector" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      # Nodes do not call the Kubernetes API. A platform mounts a separate token for object storage.
      automountServiceAccountToken: false
      # The variables of a Service named warren would be mistaken for options.
      enableServiceLinks: false
      # A stopping node hands its queues over, and waits up to WARREN_NODE__STOP_WAIT for mirrors.
      terminationGracePeriodSeconds: 600
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- if .Values.separateMachines }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "warren.selector" . | nindent 18 }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {{- include "warren.selector" . | nindent 20 }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 5672
        runAsGroup: 5672
        fsGroup: 5672
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: warren
          image: "{{ required "set image.repository to the registry path of your Warren image" .Values.image.repository }}:{{ .Values.image.tag }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- if and $external.enabled (eq $external.type "NodePort") }}
          # A pod's node ports follow from its ordinal, as in external.yaml.
          command:
            - bash
            - -c
            - |
              ordinal=${WARREN_NODE__NAME##*-}
              {{- range (include "warren.directed" . | fromJson).all }}
              export {{ .prefix }}EXTERNAL_{{ .kind }}PORT=$(({{ add $external.firstNodePort .offset }} + 2 * ordinal))
              {{- end }}
              exec warren server
          {{- end }}
          env:
            - {name: WARREN_CONFIG, value: /etc/warren/config/warren.toml}
            # The volume, the Services and the probes rely on these, so `config` cannot change them.
            {{- $fixed := dict "WARREN_NODE__DATA" "/var/lib/warren/data" "WARREN_AMQP__LISTEN" "[::]:5672" "WARREN_HTTP__LISTEN" "[::]:15672" }}
            {{- range .Values.env }}{{ $fixed = omit $fixed .name }}{{ end }}
            {{- range $variable, $value := $fixed }}
            - {name: {{ $variable }}, value: {{ quote $value }}}
            {{- end }}
            - name: WARREN_NODE__NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # Pods have this label from Kubernetes 1.35 on. In earlier versions the zone is empty.
            - name: WARREN_NODE__ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - {name: WARREN_NODE__STOP_WAIT, value: 5m}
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
            - {name: WARREN_CLUSTER__SEEDS, value: '["{{ $name }}-nodes:7200"]'}
            # A new cluster needs all pods, so that none forms while a pod with data is down. The founder also covers
            # pods that were added without Helm.
            - name: WARREN_CLUSTER__EXPECTED_SIZE
              valueFrom: {configMapKeyRef: {name: {{ $name }}-cluster, key: replicas}}
            - {name: WARREN_CLUSTER__FOUNDERS, value: '["{{ $name }}-0"]'}
            - {name: WARREN_CLUSTER__SECRET_FILE, value: /etc/warren/secret/secret}
            - name: WARREN_USERS__DEFAULT_USER
              valueFrom: {secretKeyRef: {name: {{ quote $secret }}, key: user}}
            - name: WARREN_USERS__DEFAULT_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ quote $secret }}, key: password}}
            {{- if .Values.policy }}
            - {name: WARREN_POLICY__FILE, value: /etc/warren/config/policy.toml}
            {{- end }}
            {{- if .Values.tls.secretName }}
            - {name: WARREN_TLS__LISTEN, value: "[::]:5671"}
            - {name: WARREN_TLS__CERTIFICATE, value: /etc/warren/tls/tls.crt}
            - {name: WARREN_TLS__KEY, value: /etc/warren/tls/tls.key}
            {{- end }}
            {{- range (include "warren.listeners" . | fromJson).all }}
            - {name: {{ .variable }}, value: "[::]:{{ .port }}"}
            {{- end }}
            {{- range (include "warren.directed" . | fromJson).all }}
            - {name: {{ .prefix }}ADVERTISED_HOST, value: "$(WARREN_NODE__NAME).{{ $name }}-nodes.$(NAMESPACE).svc"}
            {{- if $external.enabled }}
            - {name: {{ .prefix }}EXTERNAL_{{ .kind }}LISTEN, value: "[::]:{{ .port }}"}
            - name: {{ .prefix }}EXTERNAL_HOST
              {{- if eq $external.type "LoadBalancer" }}
              value: "$(WARREN_NODE__NAME).{{ required "set external.domain to the DNS domain of the load balancers" $external.domain }}"
              {{- else if $external.host }}
              value: {{ quote $external.host }}
              {{- else }}
              valueFrom: {fieldRef: {fieldPath: status.hostIP}}
              {{- end }}
            {{- end }}
            {{- end }}
            {{- if .Values.webMqtt.enabled }}
            - {name: WARREN_WEB_MQTT__ORIGINS, value: {{ toJson .Values.webMqtt.origins | quote }}}
            {{- end }}
            {{- if .Values.webStomp.enabled }}
            - {name: WARREN_WEB_STOMP__ORIGINS, value: {{ toJson .Values.webStomp.origins | quote }}}
            {{- end }}
            {{- if .Values.webAmqp.enabled }}
            - {name: WARREN_WEB_AMQP__ORIGINS, value: {{ toJson .Values.webAmqp.origins | quote }}}
            {{- end }}
            {{- range $option, $value := pick $archive "url" "endpoint" "region" }}
            {{- if $value }}
            - {name: WARREN_ARCHIVE__{{ upper $option }}, value: {{ quote $value }}}
            {{- end }}
            {{- end }}
            {{- if $archive.secretName }}
            - {name: WARREN_ARCHIVE__CREDENTIALS_FILE, value: /etc/warren/archive/credentials}
            {{- end }}
            {{- if $archive.instanceCredentials }}
            - {name: WARREN_ARCHIVE__INSTANCE_CREDENTIALS, value: "true"}
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: amqp, containerPort: 5672}
            {{- if .Values.tls.secretName }}
            - {name: amqps, containerPort: 5671}
            {{- end }}
            {{- range (include "warren.listeners" . | fromJson).all }}
            - {name: {{ .name }}, containerPort: {{ .port }}}
            {{- end }}
            {{- if $external.enabled }}
            {{- range (include "warren.directed" . | fromJson).all }}
            - {name: {{ .name }}-external, containerPort: {{ .port }}}
            {{- end }}
            {{- end }}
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
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: data, mountPath: /var/lib/warren}
            - {name: config, mountPath: /etc/warren/config, readOnly: true}
            - {name: secret, mountPath: /etc/warren/secret, readOnly: true}
            {{- if .Values.tls.secretName }}
            - {name: tls, mountPath: /etc/warren/tls, readOnly: true}
            {{- end }}
            {{- if $archive.secretName }}
            - {name: archive, mountPath: /etc/warren/archive, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          projected:
            sources:
              # This name changes with the configuration, which restarts the nodes one at a time.
              - configMap: {name: {{ include "warren.configName" . }}}
              - configMap: {name: {{ $name }}-cluster}
        # 288 is mode 440: the node reads these files through its group.
        - name: secret
          secret: {secretName: {{ quote $secret }}, defaultMode: 288, items: [{key: secret, path: secret}]}
        {{- with .Values.tls.secretName }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 288}
        {{- end }}
        {{- with $archive.secretName }}
        - name: archive
          secret: {secretName: {{ quote . }}, defaultMode: 288}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ quote .Values.persistence.size }}}}
