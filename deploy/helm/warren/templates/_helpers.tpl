{{/* The name of the release's objects. A StatefulSet's name is limited to 52 characters. */}}
{{- define "warren.name" -}}
{{- ternary .Release.Name (printf "%s-warren" .Release.Name) (contains "warren" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "warren.secretName" -}}
{{- .Values.auth.existingSecret | default (include "warren.name" .) -}}
{{- end }}

{{- define "warren.configName" -}}
{{ include "warren.name" . }}-config-{{ sha256sum .Values.config | trunc 10 }}
{{- end }}

{{/*
Refuses to remove pods that still serve. Kubernetes would stop all of them at once, even during a rollout, and the cluster
would still count their votes. The pod of a decommissioned node is not ready.
*/}}
{{- define "warren.checkScaleDown" -}}
{{- $prefix := printf "%s-" (include "warren.name" .) -}}
{{- $serving := list -}}
{{- range $pod := (lookup "v1" "Pod" .Release.Namespace "").items -}}
{{- $name := dig "metadata" "labels" "statefulset.kubernetes.io/pod-name" "" $pod -}}
{{- if and (hasPrefix $prefix $name) (ge (trimPrefix $prefix $name | atoi) (int $.Values.replicas)) -}}
{{- range dig "status" "conditions" list $pod -}}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $serving = append $serving $name }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- with join " " $serving -}}
{{- fail (printf "replicas=%v would stop members of the cluster: run `warren node decommission %s` first, or raise replicas" $.Values.replicas .) -}}
{{- end -}}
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

{{/* The enabled listeners of the optional protocols, as a JSON object whose `all` lists names, ports and variables. */}}
{{- define "warren.listeners" -}}
{{- $all := list -}}
{{- $tls := .Values.tls.secretName -}}
{{- /* The parentheses allow `helm upgrade --reuse-values` from a chart without these values. */ -}}
{{- if (.Values.kafka).enabled -}}
{{- $all = append $all (dict "name" "kafka" "port" "9092" "variable" "WARREN_KAFKA__LISTEN") -}}
{{- if $tls }}{{ $all = append $all (dict "name" "kafka-tls" "port" "9093" "variable" "WARREN_KAFKA__TLS_LISTEN") }}{{ end -}}
{{- end -}}
{{- if (.Values.stream).enabled -}}
{{- $all = append $all (dict "name" "stream" "port" "5552" "variable" "WARREN_STREAM__LISTEN") -}}
{{- if $tls }}{{ $all = append $all (dict "name" "stream-tls" "port" "5551" "variable" "WARREN_STREAM__TLS_LISTEN") }}{{ end -}}
{{- end -}}
{{- if .Values.mqtt.enabled -}}
{{- $all = append $all (dict "name" "mqtt" "port" "1883" "variable" "WARREN_MQTT__LISTEN") -}}
{{- if $tls }}{{ $all = append $all (dict "name" "mqtts" "port" "8883" "variable" "WARREN_MQTT__TLS_LISTEN") }}{{ end -}}
{{- end -}}
{{- if .Values.webMqtt.enabled -}}
{{- $all = append $all (dict "name" "web-mqtt" "port" "15675" "variable" "WARREN_WEB_MQTT__LISTEN") -}}
{{- if $tls }}{{ $all = append $all (dict "name" "web-mqtt-tls" "port" "15676" "variable" "WARREN_WEB_MQTT__TLS_LISTEN") }}{{ end -}}
{{- end -}}
{{- if .Values.stomp.enabled -}}
{{- $all = append $all (dict "name" "stomp" "port" "61613" "variable" "WARREN_STOMP__LISTEN") -}}
{{- if $tls }}{{ $all = append $all (dict "name" "stomps" "port" "61614" "variable" "WARREN_STOMP__TLS_LISTEN") }}{{ end -}}
{{- end -}}
{{- if .Values.webStomp.enabled -}}
{{- $all = append $all (dict "name" "web-stomp" "port" "15674" "variable" "WARREN_WEB_STOMP__LISTEN") -}}
{{- if $tls }}{{ $all = append $all (dict "name" "web-stomp-tls" "port" "15673" "variable" "WARREN_WEB_STOMP__TLS_LISTEN") }}{{ end -}}
{{- end -}}
{{- if .Values.webAmqp.enabled -}}
{{- $all = append $all (dict "name" "web-amqp" "port" "15678" "variable" "WARREN_WEB_AMQP__LISTEN") -}}
{{- if $tls }}{{ $all = append $all (dict "name" "web-amqp-tls" "port" "15677" "variable" "WARREN_WEB_AMQP__TLS_LISTEN") }}{{ end -}}
{{- end -}}
{{- toJson (dict "all" $all) -}}
{{- end }}

{{/*
The enabled protocols that direct clients to particular pods, as a JSON object whose `all` lists their external listeners.
With a certificate, the external listeners accept only TLS.
*/}}
{{- define "warren.directed" -}}
{{- $all := list -}}
{{- $tls := not (empty .Values.tls.secretName) -}}
{{- $kind := ternary "TLS_" "" $tls -}}
{{- if (.Values.kafka).enabled -}}
{{- $all = append $all (dict "name" "kafka" "prefix" "WARREN_KAFKA__" "kind" $kind "port" (ternary "9095" "9094" $tls) "offset" 0) -}}
{{- end -}}
{{- if (.Values.stream).enabled -}}
{{- $all = append $all (dict "name" "stream" "prefix" "WARREN_STREAM__" "kind" $kind "port" (ternary "5553" "5554" $tls) "offset" 1) -}}
{{- end -}}
{{- toJson (dict "all" $all) -}}
{{- end }}
