{{- /* SPDX-License-Identifier: Apache-2.0 */}}
{{- $gateway := .Values.gateway }}
{{- $name := include "corqtt.fullname" . }}
{{- if and $gateway.enabled $gateway.api.enabled }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
{{ include "corqtt.metadata" (list . "" $gateway.api.annotations) }}
spec:
  parentRefs: {{ $gateway.api.parentRefs | default $gateway.parentRefs | toJson }}
  {{- with $gateway.api.hostnames }}
  hostnames: {{ toJson . }}
  {{- end }}
  rules:
    - matches: {{ toJson $gateway.api.matches }}
      backendRefs: [{name: {{ include "corqtt.serviceName" (list . "dashboard") }}, port: {{ int .Values.service.dashboard.port }}}]
{{- end }}
{{- if and $gateway.enabled $gateway.mqtt.enabled }}
---
apiVersion: gateway.networking.k8s.io/v1alpha2
kind: TCPRoute
{{ include "corqtt.metadata" (list . "" $gateway.mqtt.annotations) }}
spec:
  parentRefs: {{ $gateway.mqtt.parentRefs | default $gateway.parentRefs | toJson }}
  rules:
    - backendRefs: [{name: {{ $name }}, port: {{ int .Values.service.mqtt.port }}}]
{{- end }}
