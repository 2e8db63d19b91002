{{/* The spec of a pod that runs one of the chart's scripts, ending in its container. Takes a list of the root context and the script's name. */}}
{{- define "corewheel.hookPod" -}}
{{- $script := last . }}
{{- with first . -}}
restartPolicy: Never
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext: {runAsNonRoot: true, runAsUser: 999, seccompProfile: {type: RuntimeDefault}}
containers:
  - name: {{ $script }}
    image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    command: [bash, -c, {{ .Files.Get (printf "%s.sh" $script) | toJson }}, {{ $script }}]
    resources: {limits: {cpu: 100m, memory: 128Mi}}
    securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}
{{- end -}}
