{{- /* SPDX-License-Identifier: Apache-2.0 */}}
{{- if and .Values.tls.enabled .Values.tls.certManager.enabled (not .Values.tls.existingSecret) }}
{{- $name := include "corqtt.fullname" . }}
{{- $hosts := list }}
{{- range $suffix, $_ := include "corqtt.services" . | fromYaml }}
  {{- $host := printf "%s%s.%s.svc" $name $suffix $.Release.Namespace }}
  {{- $hosts = concat $hosts (list (print $name $suffix) $host (printf "%s.%s" $host $.Values.cluster.domain)) }}
{{- end }}
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "corqtt.metadata" (list . "" dict) }}
spec:
  secretName: {{ $name }}-tls
  dnsNames: {{ concat $hosts .Values.tls.certManager.dnsNames | toJson }}
  {{- $_ := required "tls.certManager.issuerRef.name must name an issuer" .Values.tls.certManager.issuerRef.name }}
  issuerRef: {{ toJson .Values.tls.certManager.issuerRef }}
{{- end }}
