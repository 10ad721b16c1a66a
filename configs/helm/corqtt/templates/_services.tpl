{{/* SPDX-License-Identifier: Apache-2.0 */}}

{{/*
Takes a list: the context, and a key under `service`. The type and the name suffix of the Service that has that port.
The MQTT Service has no suffix, and only the ports of its own type.
*/}}
{{- define "corqtt.serviceOf" -}}
{{- $service := (first .).Values.service }}
{{- $key := last . }}
{{- $mqtt := $service.mqtt.type | default "ClusterIP" }}
{{- $type := (get $service $key | default dict).type | default (has $key (list "tls" "quic") | ternary $mqtt "ClusterIP") }}
type: {{ $type }}
suffix: {{ eq $type $mqtt | ternary "" (eq $type "ClusterIP" | ternary "-internal" (printf "-%s" $key)) | quote }}
{{- end }}

{{/* Takes the same list. The name of that Service. */}}
{{- define "corqtt.serviceName" -}}
{{ include "corqtt.fullname" (first .) }}{{ (include "corqtt.serviceOf" . | fromYaml).suffix }}
{{- end }}

{{/* The Services for clients by their name suffix: type, annotations, ports and further `fields`. A Service without a port is left out. */}}
{{- define "corqtt.services" -}}
{{- $services := dict }}
{{- range (include "corqtt.ports" . | fromYaml).ports }}
  {{- $of := include "corqtt.serviceOf" (list $ .service) | fromYaml }}
  {{- $values := get $.Values.service .service }}
  {{- $port := dict "name" .name "port" (int $values.port) "targetPort" .name "protocol" .protocol }}
  {{- if and $values.nodePort (ne $of.type "ClusterIP") }}{{ $_ := set $port "nodePort" (int $values.nodePort) }}{{ end }}
  {{- $ports := append (dig $of.suffix "ports" list $services) $port }}
  {{- $_ := set $services $of.suffix (dict "type" $of.type "ports" $ports "annotations" dict "fields" dict) }}
{{- end }}
{{- /* Also of ports that are off: service.mqtt.annotations apply while the Service has only the TLS port. */}}
{{- range $key := list "mqtt" "ws" "dashboard" "tls" "quic" }}
  {{- with get $services (include "corqtt.serviceOf" (list $ $key) | fromYaml).suffix }}
    {{- $values := get $.Values.service $key | default dict }}
    {{- $_ := merge .annotations ($values.annotations | default dict) }}
    {{- /* Kubernetes refuses these fields in Services of other types. */}}
    {{- if ne .type "ClusterIP" }}{{ $_ := merge .fields (pick $values "externalTrafficPolicy") }}{{ end }}
    {{- if eq .type "LoadBalancer" }}{{ $_ := merge .fields (pick $values "loadBalancerSourceRanges") }}{{ end }}
  {{- end }}
{{- end }}
{{- toYaml $services }}
{{- end }}
