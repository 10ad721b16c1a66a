{{- /* SPDX-License-Identifier: Apache-2.0 */}}
{{- if .Values.tests.enabled }}
{{- $name := include "corqtt.fullname" . }}
{{- $hasPlainPort := false }}
{{- range (include "corqtt.ports" . | fromYaml).ports }}{{ if eq .name "mqtt" }}{{ $hasPlainPort = true }}{{ end }}{{ end }}
apiVersion: v1
kind: Pod
metadata:
  {{- /* Without the chart's labels, so that the Service does not select this pod. */}}
  name: {{ $name }}-test
  namespace: {{ .Release.Namespace | quote }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  securityContext: {{ toJson .Values.podSecurityContext }}
  containers:
    - name: test
      image: {{ printf "%s:%v" .Values.tests.image.repository .Values.tests.image.tag | quote }}
      securityContext: {{ toJson .Values.securityContext }}
      {{- if and $hasPlainPort .Values.allowAnonymous (include "corqtt.hasNoLogin" .) }}
      command: [mosquitto_pub, -h, {{ $name }}, -p, "{{ int .Values.service.mqtt.port }}", -q, "1", -t, helm/test, -m, hello]
      {{- else }}
      command: [wget, -O, "-", --no-check-certificate, "{{ include "corqtt.httpScheme" . }}://{{ include "corqtt.serviceName" (list . "dashboard") }}:{{ int .Values.service.dashboard.port }}/readyz"]
      {{- end }}
{{- end }}
