{{- /* Only the requested image knows its settings, so a hook checks them before a pod is replaced. */}}
{{- if .Values.settings }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "corewheel.name" . }}-check
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 600
  ttlSecondsAfterFinished: 600
  template:
    spec:
      automountServiceAccountToken: false
      {{- include "corewheel.hookPod" (list . "check-settings") | nindent 6 }}
          env:
            {{- range $name, $value := .Values.settings }}
            {{- if not (contains "$(" (toString $value)) }}
            - {{ include "corewheel.variable" (list $name $value) }}
            {{- end }}
            {{- end }}
{{- end }}
