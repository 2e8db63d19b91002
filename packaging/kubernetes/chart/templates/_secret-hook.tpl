{{- define "corewheel.hookMetadata" -}}
name: {{ include "corewheel.name" . }}-secrets
annotations:
  helm.sh/hook: pre-install,pre-upgrade
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end -}}

{{/* A Job that creates Secrets unless they exist. Takes a list of the root context and the Secrets in JSON. */}}
{{- define "corewheel.secretHook" -}}
{{- $secrets := last . }}
{{- with first . }}
{{- $name := printf "%s-secrets" (include "corewheel.name" .) }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "corewheel.hookMetadata" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "corewheel.hookMetadata" . | nindent 2 }}
rules: [{apiGroups: [""], resources: [secrets], verbs: [create]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "corewheel.hookMetadata" . | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}}]
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "corewheel.hookMetadata" . | nindent 2 }}
    helm.sh/hook-weight: "1"
spec:
  activeDeadlineSeconds: 600
  ttlSecondsAfterFinished: 600
  template:
    spec:
      serviceAccountName: {{ $name }}
      {{- include "corewheel.hookPod" (list . "create-secrets") | nindent 6 }}
          args: {{ toJson $secrets }}
{{- end }}
{{- end -}}
