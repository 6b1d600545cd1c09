{{/* The name of the release's objects. A StatefulSet's name is limited to 52 characters. */}}
{{- define "warren.name" -}}
{{- ternary .Release.Name (printf "%s-warren" .Release.Name) (contains "warren" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "warren.secretName" -}}
{{- .Values.auth.existingSecret | default (include "warren.name" .) -}}
{{- end }}

{{- define "warren.selector" -}}
app.kubernetes.io/name: warren
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "warren.labels" -}}
{{ include "warren.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}
