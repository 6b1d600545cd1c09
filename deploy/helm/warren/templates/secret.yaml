{{- if not .Values.auth.existingSecret }}
{{- /* An upgrade must keep the generated values: the nodes' data depends on them. */}}
{{- $existing := (lookup "v1" "Secret" .Release.Namespace (include "warren.name" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "warren.name" . }}
  labels: {{- include "warren.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release, so their credentials do too.
    helm.sh/resource-policy: keep
data:
  user: {{ $existing.user | default (.Values.auth.user | b64enc) | quote }}
  password: {{ $existing.password | default (.Values.auth.password | default (randAlphaNum 24) | b64enc) | quote }}
  secret: {{ $existing.secret | default (randAlphaNum 44 | b64enc) | quote }}
{{- end }}
