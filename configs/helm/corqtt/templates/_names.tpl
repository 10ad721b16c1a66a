{{/* SPDX-License-Identifier: Apache-2.0 */}}

{{- define "corqtt.name" -}}
{{ .Values.nameOverride | default .Chart.Name | trunc 63 | trimSuffix "-" }}
{{- end }}

{{/* At most 52 characters, because Kubernetes appends a hash for a StatefulSet's labels. */}}
{{- define "corqtt.fullname" -}}
{{- $name := include "corqtt.name" . }}
{{- $full := contains $name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $name) }}
{{- .Values.fullnameOverride | default $full | trunc 52 | trimSuffix "-" }}
{{- end }}

{{- define "corqtt.selector" -}}
app.kubernetes.io/name: {{ include "corqtt.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "corqtt.labels" -}}
{{ include "corqtt.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* Takes a list: the context, a suffix for the name, and annotations. */}}
{{- define "corqtt.metadata" -}}
{{- $root := first . -}}
metadata:
  name: {{ include "corqtt.fullname" $root }}{{ index . 1 }}
  namespace: {{ $root.Release.Namespace | quote }}
  labels: {{- include "corqtt.labels" $root | nindent 4 }}
  {{- with last . }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}

{{- define "corqtt.serviceAccount" -}}
{{ .Values.serviceAccount.name | default (.Values.serviceAccount.create | ternary (include "corqtt.fullname" .) "default") }}
{{- end }}

{{/* Takes a list: the context, a Secret's name and a key. The value that the Secret has already, or a random one. */}}
{{- define "corqtt.keptSecret" -}}
{{- $found := lookup "v1" "Secret" (first .).Release.Namespace (index . 1) }}
{{- dig "data" (last .) "" $found | b64dec | default (randAlphaNum 48) }}
{{- end }}
