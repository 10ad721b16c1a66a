{{- /* SPDX-License-Identifier: Apache-2.0 */}}
{{- if .Values.serviceMonitor.enabled }}
{{- $monitor := .Values.serviceMonitor }}
{{- $name := include "corqtt.fullname" . }}
{{- $namespace := $monitor.namespace | default .Release.Namespace }}
{{- $credentials := $monitor.tokenSecret }}
{{- if include "corqtt.hasMetricsToken" . }}
{{- $credentials = dict "name" (printf "%s-metrics" $name) "key" "token" }}
{{- $token := include "corqtt.keptSecret" (list . $credentials.name "token") }}
{{- /* Prometheus reads the Secret in the monitor's namespace, and the broker in its own. */}}
{{- range list .Release.Namespace $namespace | uniq }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $credentials.name }}
  namespace: {{ . | quote }}
  labels: {{- include "corqtt.labels" $ | nindent 4 }}
data:
  token: {{ b64enc $token | quote }}
  tokens: {{ printf "prometheus:metrics:%s\n" (sha256sum $token) | b64enc | quote }}
{{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  namespace: {{ $namespace | quote }}
  labels: {{- merge (include "corqtt.labels" . | fromYaml) $monitor.labels | toYaml | nindent 4 }}
spec:
  namespaceSelector:
    matchNames: [{{ .Release.Namespace | quote }}]
  selector:
    matchLabels: {{- include "corqtt.selector" . | nindent 6 }}
  endpoints:
    - port: dashboard
      path: /metrics
      scheme: {{ include "corqtt.httpScheme" . }}
      interval: {{ $monitor.interval }}
      scrapeTimeout: {{ $monitor.scrapeTimeout }}
      {{- /* The job would be named after the Service. The shipped alerts need the name corqtt. */}}
      relabelings: [{action: replace, targetLabel: job, replacement: corqtt}]
      {{- with $credentials }}
      authorization: {credentials: {{ toJson . }}}
      {{- end }}
      {{- with $monitor.tlsConfig }}
      tlsConfig: {{ toJson . }}
      {{- end }}
{{- end }}
