apiVersion: v1
kind: Service
metadata:
  name: {{ include "corewheel.name" . }}
  labels: {{- include "corewheel.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include (ternary "corewheel.proxySelector" "corewheel.selector" .Values.replicaSet.enabled) . | nindent 4 }}
  ports:
    - {name: resp, port: 6379, targetPort: resp}
    {{- if .Values.tls.secret }}
    - {name: resp-tls, port: 6380, targetPort: resp-tls}
    {{- end }}
    {{- range $api, $port := include "corewheel.apiPorts" . | fromYaml }}
    - {name: {{ $api }}, port: {{ $port }}, targetPort: {{ $api }}}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "corewheel.name" . }}-nodes
  labels: {{- include "corewheel.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  # Monitoring and operators need access while the server is loading.
  publishNotReadyAddresses: true
  selector: {{- include "corewheel.selector" . | nindent 4 }}
  ports:
    - {name: resp, port: 6379, targetPort: resp}
    - {name: http, port: 8379, targetPort: http}
    {{- range $api, $port := omit (include "corewheel.apiPorts" . | fromYaml) "http" }}
    - {name: {{ $api }}, port: {{ $port }}, targetPort: {{ $api }}}
    {{- end }}
