{{/* The values of an older release, which `--reuse-values` keeps, lack `spread` and the probes' timings. So their defaults are here. */}}

{{/* The constraints for the pods that have some labels. Takes a list of those labels and a map like the value `spread`. */}}
{{- define "corewheel.spread" -}}
{{- $constraints := list }}
{{- range $domain, $key := dict "nodes" "kubernetes.io/hostname" "zones" "topology.kubernetes.io/zone" }}
{{- $policy := get (last $ | default dict) $domain | default "preferred" }}
{{- $constraint := dict "maxSkew" 1 "topologyKey" $key "labelSelector" (dict "matchLabels" (first $ | fromYaml)) }}
{{- if eq $policy "required" }}
{{- /* With fewer than three nodes or zones, one of them would hold a majority. */}}
{{- $constraints = append $constraints (merge $constraint (dict "whenUnsatisfiable" "DoNotSchedule" "minDomains" 3)) }}
{{- else if eq $policy "preferred" }}
{{- $constraints = append $constraints (set $constraint "whenUnsatisfiable" "ScheduleAnyway") }}
{{- end }}
{{- end }}
{{- toYaml $constraints }}
{{- end -}}

{{/*
An affinity that prefers different nodes for the pods that have these labels. The scheduler ignores all preferred constraints on a node
that lacks the label of one, so without this, a cluster without zones would lose the spreading over nodes.
*/}}
{{- define "corewheel.apart" -}}
podAntiAffinity:
  preferredDuringSchedulingIgnoredDuringExecution:
    - weight: 100
      podAffinityTerm:
        topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels: {{- . | nindent 12 }}
{{- end -}}

{{/* A probe's timing. Takes a list of the user's values and the defaults. */}}
{{- define "corewheel.probeTiming" -}}
{{- merge (first . | default dict | deepCopy) (last .) | toYaml }}
{{- end -}}

{{/* The user's labels for a pod. Takes a list of the value's name and the labels. */}}
{{- define "corewheel.podLabels" -}}
{{- range $name, $_ := last . }}
{{- if regexMatch "^(corewheel\\.io/.*|app\\.kubernetes\\.io/(name|instance|component|version))$" $name }}
{{- fail (printf "%s: the chart sets the label %s" (first $) $name) }}
{{- end }}
{{- end }}
{{- toYaml (last .) }}
{{- end -}}
