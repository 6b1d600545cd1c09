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

{{/* The enabled listeners of the optional protocols, as a JSON object whose `all` lists names, ports and variables. */}}
{{- define "warren.listeners" -}}
{{- $all := list -}}
{{- $tls := .Values.tls.secretName -}}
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
