# The nodes discover each other through this Service. It must list pods that are not ready,
# because a node becomes ready only after it has found a majority.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "warren.name" . }}-nodes
  labels: {{- include "warren.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "warren.selector" . | nindent 4 }}
  ports:
    - {name: peer, port: 7100}
    - {name: catalog, port: 7200}
    - {name: gossip, port: 7200, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "warren.name" . }}
  labels: {{- include "warren.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "warren.selector" . | nindent 4 }}
  ports:
    - {name: amqp, port: 5672, appProtocol: amqp}
    {{- if .Values.tls.secretName }}
    - {name: amqps, port: 5671, appProtocol: amqps}
    {{- end }}
    {{- range (include "warren.listeners" . | fromJson).all }}
    - {name: {{ .name }}, port: {{ .port }}}
    {{- end }}
    - {name: http, port: 15672, appProtocol: http}
