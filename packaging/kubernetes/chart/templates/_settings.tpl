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
