{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "warren.name" . }}
  labels: {{- merge (include "warren.labels" . | fromYaml) .Values.podMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "warren.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
{{- end }}
