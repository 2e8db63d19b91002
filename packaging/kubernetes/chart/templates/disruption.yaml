{{- if .Values.podDisruptionBudget.enabled }}
{{- range $group := until (int .Values.replicaSet.groups) }}
{{- with $ }}
{{- if $group }}
---
{{- end }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "corewheel.statefulSet" (list . $group) }}
  labels: {{- include "corewheel.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ .Values.podDisruptionBudget.maxUnavailable }}
  selector:
    matchLabels: {{- include "corewheel.selector" . | nindent 6 }}
      {{- if .Values.replicaSet.enabled }}
      app.kubernetes.io/component: group-{{ $group }}
      {{- end }}
{{- end }}
{{- end }}
{{- end }}
