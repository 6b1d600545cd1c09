apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "warren.name" . }}
  labels: {{- include "warren.labels" . | nindent 4 }}
data:
  warren.toml: {{ .Values.config | quote }}
  {{- with .Values.policy }}
  policy.toml: {{ quote . }}
  {{- end }}
