{{/* SPDX-License-Identifier: Apache-2.0 */}}

{{/*
Takes a list: the context, and a name. The pod template of a command that runs once, with the image, settings and files of the first
broker. Its labels differ from the brokers', so that no Service, controller or disruption budget selects it.
*/}}
{{- define "corqtt.task" -}}
{{- $root := first . }}
{{- $task := last . }}
{{- $pod := include "corqtt.pod" $root | fromYaml }}
{{- $_ := set $pod.metadata.labels "app.kubernetes.io/name" (printf "%s-%s" (include "corqtt.name" $root | trunc 52 | trimSuffix "-") $task) }}
{{- /* A sidecar would keep the pod from ending. */}}
{{- $_ := set $pod.metadata.labels "sidecar.istio.io/inject" "false" }}
{{- $_ := set $pod.metadata.annotations "linkerd.io/inject" "disabled" }}
{{- $_ := set $pod.metadata.annotations "vault.hashicorp.com/agent-pre-populate-only" "true" }}
{{- $spec := omit $pod.spec "affinity" "topologySpreadConstraints" }}
{{- with dig "affinity" "nodeAffinity" dict $pod.spec }}{{ $_ := set $spec "affinity" (dict "nodeAffinity" .) }}{{ end }}
{{- $container := omit (first $spec.containers) "ports" "startupProbe" "livenessProbe" "readinessProbe" }}
{{- range $container.env }}
  {{- if eq .name "POD_NAME" }}
    {{- $_ := set (unset . "valueFrom") "value" (printf "%s-0" (include "corqtt.fullname" $root)) }}
  {{- end }}
{{- end }}
{{- $_ := set $spec "containers" (list $container) }}
{{- $_ := set $spec "restartPolicy" "Never" }}
{{- set $pod "spec" $spec | toYaml }}
{{- end }}
