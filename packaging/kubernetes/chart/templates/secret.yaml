{{- if not .Values.auth.existingSecret }}
{{- $name := include "corewheel.name" . }}
{{- $known := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "corewheel.labels" . | nindent 4 }}
  {{- if .Values.persistence.enabled }}
  annotations:
    # The volumes outlive the release, and a replica set accepts only the password that they store.
    helm.sh/resource-policy: keep
  {{- end }}
data:
  # Generated on install and kept across upgrades.
  {{ .Values.auth.key }}: {{ get $known .Values.auth.key | default (randAlphaNum 48 | b64enc) }}
{{- end }}
