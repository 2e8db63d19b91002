{{/* The release name, followed by the chart name unless it already contains it. */}}
{{- define "corewheel.name" -}}
{{- if contains .Chart.Name .Release.Name -}}
{{- .Release.Name | trunc 50 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name .Chart.Name | trunc 50 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{/* Selector labels. They are immutable for the lifetime of a release. */}}
{{- define "corewheel.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end -}}

{{- define "corewheel.labels" -}}
{{ include "corewheel.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
{{- end -}}

{{- define "corewheel.secret" -}}
{{- .Values.auth.existingSecret | default (include "corewheel.name" .) -}}
{{- end -}}

{{- define "corewheel.serviceAccount" -}}
{{- (.Values.serviceAccount).name | default (ternary "" (include "corewheel.name" .) (not (.Values.serviceAccount).create)) -}}
{{- end -}}
