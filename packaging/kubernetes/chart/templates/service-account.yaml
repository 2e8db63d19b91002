{{- if (.Values.serviceAccount).create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "corewheel.serviceAccount" . | quote }}
  labels: {{- include "corewheel.labels" . | nindent 4 }}
  annotations: {{- toYaml (.Values.serviceAccount).annotations | nindent 4 }}
{{- else if (.Values.serviceAccount).annotations }}
{{- fail "serviceAccount.annotations: requires serviceAccount.create" }}
{{- end }}
