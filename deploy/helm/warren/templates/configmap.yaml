{{- $name := include "warren.name" . }}
# Each configuration has its own ConfigMap, so that pods that a rollout has not reached can restart with theirs.
# It is a hook, because Helm would delete an ordinary object while those pods still need it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "warren.configName" . }}
  labels: {{- include "warren.labels" . | nindent 4 }}
    app.kubernetes.io/component: config
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
immutable: true
data:
  warren.toml: {{ .Values.config | quote }}
---
# These settings change without a rollout, and cannot prevent a member of the cluster from restarting.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-cluster
  labels: {{- include "warren.labels" . | nindent 4 }}
data:
  replicas: {{ quote .Values.replicas }}
  {{- with .Values.policy }}
  policy.toml: {{ quote . }}
  {{- end }}
{{- $earlier := lookup "v1" "ConfigMap" .Release.Namespace $name }}
{{- if eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $earlier) .Release.Name }}
{{- if eq (dig "metadata" "labels" "app.kubernetes.io/name" "" $earlier) "warren" }}
---
# Pods from charts up to 0.5.0 mount this ConfigMap, so an upgrade keeps its content.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "warren.labels" . | nindent 4 }}
data: {{ toJson $earlier.data }}
{{- end }}
{{- end }}
