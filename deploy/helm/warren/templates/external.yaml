{{- if (.Values.external).enabled }}
{{- $external := .Values.external }}
{{- $listeners := (include "warren.directed" . | fromJson).all }}
{{- if not $listeners }}{{ fail "external.enabled needs kafka.enabled or stream.enabled; service.type exposes the other protocols" }}{{ end }}
{{- range $ordinal := until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" (include "warren.name" $) $ordinal }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}-external
  labels: {{- include "warren.labels" $ | nindent 4 }}
  {{- $annotations := deepCopy $external.annotations }}
  {{- if eq $external.type "LoadBalancer" }}
  {{- $annotations = merge $annotations (dict "external-dns.alpha.kubernetes.io/hostname" (printf "%s.%s" $pod $external.domain)) }}
  {{- end }}
  annotations: {{- toYaml $annotations | nindent 4 }}
spec:
  type: {{ $external.type }}
  # Other nodes direct clients to a node before its readiness probe has passed.
  publishNotReadyAddresses: true
  selector: {{- include "warren.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    {{- range $listeners }}
    - name: {{ .name }}
      port: {{ .port }}
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add $external.firstNodePort .offset (mul 2 $ordinal) }}
      {{- end }}
    {{- end }}
{{- end }}
{{- end }}
