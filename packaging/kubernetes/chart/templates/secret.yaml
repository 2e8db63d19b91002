{{- /* A hook creates missing Secrets in the cluster, so that the rendered chart has no random values. Later revisions adopt them. */}}
{{- $keys := dict }}
{{- if not .Values.auth.existingSecret }}
{{- $_ := set $keys (include "corewheel.secret" .) .Values.auth.key }}
{{- end }}
{{- if and .Values.replicaSet.enabled (not .Values.replicaSet.existingSecret) }}
{{- $_ := set $keys (include "corewheel.peerSecret" .) "peer-secret" }}
{{- end }}
{{- $missing := list }}
{{- range $name, $key := $keys }}
{{- /* The volumes outlive the release, and a replica set accepts only the password that they store. */}}
{{- $annotations := dict "helm.sh/resource-policy" "keep" "meta.helm.sh/release-name" $.Release.Name "meta.helm.sh/release-namespace" $.Release.Namespace }}
{{- $metadata := dict "name" $name "labels" (dict "app.kubernetes.io/name" $.Chart.Name "app.kubernetes.io/managed-by" "Helm") "annotations" $annotations }}
{{- $secret := dict "apiVersion" "v1" "kind" "Secret" "metadata" $metadata }}
{{- with (lookup "v1" "Secret" $.Release.Namespace $name).data }}
{{- /* After a change of auth.key, the password is still under its former key. */}}
---
{{ set $secret "data" (dict $key (get . $key | default (get . (keys . | sortAlpha | first)))) | toYaml }}
{{- else }}
{{- $missing = append $missing (set $secret "stringData" (dict $key "@RANDOM@") | toJson) }}
{{- end }}
{{- end }}
{{- if $missing }}
{{ include "corewheel.secretHook" (list . $missing) }}
{{- end }}
