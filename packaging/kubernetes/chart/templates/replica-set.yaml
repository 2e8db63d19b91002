{{- if .Values.replicaSet.enabled }}
{{- $name := include "corewheel.name" . }}
{{- if not .Values.persistence.enabled }}
{{- fail "replicaSet.enabled requires persistence.enabled: a node that loses its directory loses its identity" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-proxy
  labels: {{- include "corewheel.labels" . | nindent 4 }}
data:
  haproxy.cfg: | {{- include "corewheel.haproxy" . | nindent 4 }}
---
# Routes clients to the leader. Using /leaderz as the readiness probe instead would stall rolling updates and node drains.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-proxy
  labels: {{- include "corewheel.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicaSet.proxy.replicas }}
  selector:
    matchLabels: {{- include "corewheel.proxySelector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "corewheel.proxySelector" . | nindent 8 }}
      annotations:
        checksum/config: {{ include "corewheel.haproxy" . | sha256sum | quote }}
    spec:
      automountServiceAccountToken: false
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext: {runAsNonRoot: true, runAsUser: 99, seccompProfile: {type: RuntimeDefault}}
      topologySpreadConstraints: {{- include "corewheel.spread" (include "corewheel.proxySelector" .) | nindent 8 }}
      containers:
        - name: haproxy
          image: {{ .Values.replicaSet.proxy.image | quote }}
          ports:
            - {name: resp, containerPort: 6379}
            {{- if .Values.tls.secret }}
            - {name: resp-tls, containerPort: 6380}
            {{- end }}
          resources: {{- toYaml .Values.replicaSet.proxy.resources | nindent 12 }}
          readinessProbe:
            tcpSocket: {port: resp}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /usr/local/etc/haproxy, readOnly: true}
      volumes:
        - name: config
          configMap: {name: {{ $name }}-proxy}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-proxy
  labels: {{- include "corewheel.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "corewheel.proxySelector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from: {{- toYaml .Values.networkPolicy.clients | nindent 8 }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-peers
  labels: {{- include "corewheel.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "corewheel.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: peer}]
      from:
        - podSelector:
            matchLabels: {{- include "corewheel.selector" . | nindent 14 }}
    - ports: [{port: resp}, {port: resp-tls}, {port: http}]
      from:
        - podSelector:
            matchLabels: {{- include "corewheel.proxySelector" . | nindent 14 }}
    # The per-core ports, for Redis Cluster clients.
    - ports: [{port: 6479, endPort: 6734}]
      from: {{- toYaml .Values.networkPolicy.clients | nindent 8 }}
{{- end }}
{{- if not .Values.replicaSet.existingSecret }}
{{- $known := (lookup "v1" "Secret" .Release.Namespace (include "corewheel.peerSecret" .)).data | default dict }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "corewheel.peerSecret" . }}
  labels: {{- include "corewheel.labels" . | nindent 4 }}
data:
  # Generated on install and kept across upgrades.
  peer-secret: {{ get $known "peer-secret" | default (randAlphaNum 48 | b64enc) }}
{{- end }}
{{- end }}
