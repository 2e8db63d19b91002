{{/* Formats a setting's value. Helm reads numbers from a values file as floats, which would print as 1e+06 from one million up. */}}
{{- define "corewheel.setting" -}}
{{- if kindIs "bool" . -}}
{{- ternary "yes" "no" . -}}
{{- else if kindIs "float64" . -}}
{{- printf "%.0f" . -}}
{{- else -}}
{{- . -}}
{{- end -}}
{{- end -}}

{{/* The environment variable of a setting. Takes a list of its name and value. */}}
{{- define "corewheel.variable" -}}
{{- if has (first .) (list "bind" "dir" "port" "http-port") }}
{{- fail (printf "settings.%s: the image and the chart fix this setting" (first .)) }}
{{- end }}
{{- $values := dict "requirepass" "auth" "requirepass-file" "auth" "drain-delay-s" "drainSeconds" }}
{{- $values = merge $values (dict "replication" "replicaSet.replication" "witness" "replicaSet.witness") }}
{{- with get (merge $values (dict "tls-port" "tls" "tls-cert-file" "tls" "tls-key-file" "tls")) (first .) }}
{{- fail (printf "settings.%s: use the value %s instead" (first $) .) }}
{{- end -}}
{name: COREWHEEL_{{ first . | upper | replace "-" "_" }}, value: {{ include "corewheel.setting" (last .) | quote }}}
{{- end -}}
