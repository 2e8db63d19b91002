{{/* The labels that the pods of all connectors have. */}}
{{- define "corewheel.connectorSelector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}-connect
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end -}}

{{/* The peers that may connect as clients. Empty allows all. */}}
{{- define "corewheel.clients" -}}
{{- $clients := .Values.networkPolicy.clients }}
{{- if and $clients .Values.connectors }}
{{- $clients = append $clients (dict "podSelector" (dict "matchLabels" (include "corewheel.connectorSelector" . | fromYaml))) }}
{{- end }}
{{- toYaml $clients }}
{{- end -}}

{{/* A connector's settings in TOML. Helm's toToml would write integers as floats, and these JSON values are valid TOML. */}}
{{- define "corewheel.connectorFile" -}}
{{- $sections := list }}
{{- range $key, $value := . }}
{{- if and (eq $key "table") (eq $.connector "mirror") }}
{{- $sections = $value }}
{{- else }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- range $sections }}

[[table]]
{{- range $key, $value := . }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end -}}
