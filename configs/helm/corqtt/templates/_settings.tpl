{{/* SPDX-License-Identifier: Apache-2.0 */}}

{{/* Not empty if `config` checks no login. */}}
{{- define "corqtt.hasNoLogin" -}}
{{- $way := dig "auth" "way" 0 .Values.config | default (get .Values.config "auth-way") | default 0 }}
{{- if has (toString $way | trim | lower) (list "0" "anonymous") }}true{{ end }}
{{- end }}

{{/* Not empty if the chart generates the token that Prometheus scrapes with. */}}
{{- define "corqtt.hasMetricsToken" -}}
{{- if and .Values.serviceMonitor.enabled (not .Values.serviceMonitor.tokenSecret) (not (dig "dashboard" "public-metrics" false .Values.config)) }}
  {{- if dig "dashboard" "tokens-file" "" .Values.config }}
    {{- fail "config.dashboard.tokens-file is set: name the token for Prometheus with serviceMonitor.tokenSecret.{name,key}" }}
  {{- end }}true
{{- end }}
{{- end }}

{{/* The seconds of a duration such as 30, 45s or 1m30s. */}}
{{- define "corqtt.seconds" -}}
{{- $units := dict "" 1 "ms" 0.001 "s" 1 "m" 60 "min" 60 "h" 3600 "d" 86400 }}
{{- $sum := 0.0 }}
{{- range regexFindAll "[0-9.]+[a-z]*" (toString . | lower | nospace) -1 }}
  {{- $sum = addf $sum (mulf (regexFind "[0-9.]+" .) (get $units (regexFind "[a-z]+" .) | default 1)) }}
{{- end }}
{{- ceil $sum | int }}
{{- end }}

{{/* The settings that all pods share. They do not depend on replicaCount, so that scaling restarts no pod. */}}
{{- define "corqtt.settings" -}}
{{- $config := tpl (toYaml .Values.config) . | fromYaml }}
{{- with $config.Error }}{{ fail (printf "config is not YAML after templating: %s" .) }}{{ end }}
{{- $added := dict }}

{{- /* Only storage-way selects Redis here. Values that name Redis without it have always run on redb. */}}
{{- $redis := $config.redis | default dict }}
{{- if and (not (hasKey $config "storage-way")) (or (get ($redis.options | default dict) "addr") (get ($redis.sentinel | default dict) "addrs")) }}
  {{- $_ := set $added "storage-way" 1 }}
{{- end }}

{{- if not .Values.allowAnonymous }}
  {{- range dig "mqtt" "listeners" list $config }}
    {{- if has (toString .auth | lower) (list "0" "anonymous") }}
      {{- fail "config.mqtt.listeners has an anonymous listener: set allowAnonymous to true" }}
    {{- end }}
  {{- end }}
  {{- if include "corqtt.hasNoLogin" . }}
    {{- $config = omit $config "auth-way" "auth-datasource" "auth-path" }}
    {{- $_ := set $added "auth" (dict "way" "username" "datasource" "file" "conf-path" "/etc/comqtt/secrets/users.yml" "users-optional" true) }}
  {{- end }}
{{- else if not (or $config.auth (hasKey $config "auth-way")) }}
  {{- /* Without the key, the broker listens on loopback. */}}
  {{- $_ := set $added "auth" (dict "way" "anonymous") }}
{{- end }}

{{- $mqtt := dict }}
{{- $grace := int .Values.terminationGracePeriodSeconds }}
{{- with dig "mqtt" "limits" "drain-timeout" "" $config }}
  {{- if le $grace (include "corqtt.seconds" . | int) }}
    {{- fail (printf "terminationGracePeriodSeconds (%d) must be above config.mqtt.limits.drain-timeout (%v)" $grace .) }}
  {{- end }}
{{- else }}
  {{- $_ := set $mqtt "limits" (dict "drain-timeout" (printf "%ds" (sub $grace 10 | max (div $grace 2) | min 30))) }}
{{- end }}
{{- if .Values.tls.enabled }}
  {{- $_ := set $mqtt "tls" (dict "server-cert" "/etc/comqtt/tls/tls.crt" "server-key" "/etc/comqtt/tls/tls.key") }}
{{- end }}
{{- $_ := set $added "mqtt" $mqtt }}

{{- if include "corqtt.hasMetricsToken" . }}
  {{- $_ := set $added "dashboard" (dict "tokens-file" "/etc/comqtt/metrics/tokens") }}
{{- end }}

{{- if eq .Values.mode "cluster" }}
  {{- $_ := set $added "cluster" (dict
    "bind-port" (int .Values.cluster.gossipPort)
    "peer-port" (int .Values.cluster.grpcPort)
    "queue-depth" (int .Values.cluster.queueDepth)
    "raft-dir" "/data/raft"
    "secret-file" "/etc/comqtt/cluster/secret"
    "roster-file" "/etc/comqtt/roster"
    "bootstrap-majority" true
    "replace-dead" true) }}
  {{- with .Values.cluster.replicas }}{{ $_ := set $added.cluster "replicas" (int .) }}{{ end }}
{{- end }}
{{- mergeOverwrite $config $added | toYaml }}
{{- end }}

{{/* The broker's listeners, as `ports`: name, protocol, container port, and the key under `service`. */}}
{{- define "corqtt.ports" -}}
{{- $mqtt := (include "corqtt.settings" . | fromYaml).mqtt }}
{{- $tls := and (dig "tls" "server-cert" "" $mqtt) (not $mqtt.listeners) | empty | ternary "" ":8883" }}
{{- $ws := $mqtt.ws }}
{{- /* A listed listener on another port may be meant for the pod's neighbors only. */}}
{{- range $mqtt.listeners }}
  {{- $listener := printf "%v %s" .kind (regexReplaceAll "^(0\\.0\\.0\\.0|\\[::\\])" (toString .address) "") }}
  {{- if eq $listener "tls :8883" }}{{ $tls = ":8883" }}{{ end }}
  {{- if has $listener (list "ws :1882" "wss :1882") }}{{ $ws = ":1882" }}{{ end }}
{{- end }}
ports:
{{- range list (list "mqtt" "mqtt" $mqtt.tcp) (list "mqtt-ws" "ws" $ws) (list "dashboard" "dashboard" $mqtt.http) (list "mqtt-tls" "tls" $tls) (list "mqtt-quic" "quic" $mqtt.quic) }}
  {{- $port := last . | toString | regexFind ":[0-9]+$" | trimPrefix ":" }}
  {{- if $port }}
  - {name: {{ first . }}, service: {{ index . 1 }}, port: {{ $port }}, protocol: {{ eq (first .) "mqtt-quic" | ternary "UDP" "TCP" }}}
  {{- end }}
{{- end }}
{{- end }}

{{- define "corqtt.httpScheme" -}}
{{ dig "dashboard" "tls" "server-cert" "" .Values.config | empty | ternary "http" "https" }}
{{- end }}

{{/* The files of the ConfigMap. */}}
{{- define "corqtt.settingsFiles" -}}
{{- $settings := include "corqtt.settings" . }}
{{- if eq .Values.mode "cluster" }}
{{- $name := include "corqtt.fullname" . }}
{{- $pods := list }}
{{- $seeds := list }}
{{- range until (int .Values.replicaCount) }}
  {{- $pods = append $pods (printf "%s-%d" $name .) }}
  {{- $seeds = append $seeds (printf "%s.%s-headless.%s.svc.%s:%d" (last $pods) $name $.Release.Namespace $.Values.cluster.domain (int $.Values.cluster.gossipPort)) }}
{{- end }}
roster: | {{- join "\n" $pods | nindent 2 }}
{{- /* A file per pod: the image has no shell that could tell pod 0 from the others. */}}
{{- range $ordinal, $pod := $pods }}
{{- $own := dict "cluster" (dict "node-name" $pod "raft-bootstrap" (eq $ordinal 0) "members" $seeds) }}
{{ $pod }}.yml: | {{- mergeOverwrite (fromYaml $settings) $own | toYaml | nindent 2 }}
{{- end }}
{{- else }}
config.yml: | {{- $settings | nindent 2 }}
{{- end }}
{{- end }}

{{/* The files of the chart's Secret. */}}
{{- define "corqtt.secretFiles" -}}
{{- $files := dict }}
{{- range $file, $text := .Values.secret.data }}
  {{- /* Helm's flags take a dot for a level of nesting. */}}
  {{- if kindIs "map" $text }}
    {{- fail (printf "secret.data.%s is a map, not a file's text. In a flag, escape the dot of a file name, as in --set-file 'secret.data.users\\.yml=users.yml'. To drop a map that the release has already, add --set secret.data.%s=" $file $file) }}
  {{- end }}
  {{- $_ := set $files $file (toString $text | b64enc) }}
{{- end }}
{{- toYaml $files }}
{{- end }}

{{/* Takes settings. The name of their kind of store, or `embedded` if the volume decides between fjall and redb. */}}
{{- define "corqtt.storageWay" -}}
{{- $way := get . "storage-way" | toString | trim | lower | replace "<nil>" "" | default "embedded" }}
{{- get (dict "0" "memory" "1" "redb" "bolt" "redb" "2" "fjall" "badger" "fjall" "3" "redis") $way | default $way }}
{{- end }}
