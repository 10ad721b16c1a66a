{{- /* SPDX-License-Identifier: Apache-2.0 */}}
apiVersion: v1
kind: ConfigMap
{{ include "corqtt.metadata" (list . "" dict) }}
data:
  {{- $settings := include "corqtt.settings" . }}
  {{- if eq .Values.mode "cluster" }}
  {{- $name := include "corqtt.fullname" . }}
  {{- $pods := list }}
  {{- $seeds := list }}
  {{- range until (int .Values.replicaCount) }}
    {{- $pods = append $pods (printf "%s-%d" $name .) }}
    {{- $seeds = append $seeds (printf "%s.%s-headless.%s.svc.%s:%d" (last $pods) $name $.Release.Namespace $.Values.cluster.domain (int $.Values.cluster.gossipPort)) }}
  {{- end }}
  roster: | {{- join "\n" $pods | nindent 4 }}
  {{- /* A file per pod: the image has no shell that could tell pod 0 from the others. */}}
  {{- range $ordinal, $pod := $pods }}
  {{- $own := dict "cluster" (dict "node-name" $pod "raft-bootstrap" (eq $ordinal 0) "members" $seeds) }}
  {{ $pod }}.yml: | {{- mergeOverwrite (fromYaml $settings) $own | toYaml | nindent 4 }}
  {{- end }}
  {{- else }}
  config.yml: | {{- $settings | nindent 4 }}
  {{- end }}
