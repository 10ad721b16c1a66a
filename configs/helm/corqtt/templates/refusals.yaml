{{- /* SPDX-License-Identifier: Apache-2.0 */}}
{{- /* Refuses changes that would leave the running broker empty or unable to start. `helm template` sees nothing that runs. */}}
{{- $name := include "corqtt.fullname" . }}
{{- $namespace := .Release.Namespace }}
{{- $isCluster := eq .Values.mode "cluster" }}
{{- $deployment := lookup "apps/v1" "Deployment" $namespace $name }}
{{- $set := lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- /* After a change of nameOverride or fullnameOverride, the running broker has another name. */}}
{{- if and .Release.IsUpgrade (not $deployment) (not $set) }}
  {{- range $kind := list "Deployment" "StatefulSet" }}
    {{- range (lookup "apps/v1" $kind $namespace "").items }}
      {{- $isOfChart := regexMatch (printf "^%s-[0-9]" (regexQuoteMeta $.Chart.Name)) (dig "labels" "helm.sh/chart" "" .metadata) }}
      {{- if and $isOfChart (eq (dig "labels" "app.kubernetes.io/instance" "" .metadata) $.Release.Name) }}
        {{- if eq $kind "Deployment" }}{{ $deployment = . }}{{ else }}{{ $set = . }}{{ end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $live := $deployment | default $set }}
{{- $liveName := dig "metadata" "name" $name $live }}
{{- $kubectl := printf "kubectl --namespace %s" $namespace }}
{{- $delete := printf "%s delete %s %s" $kubectl (empty $deployment | ternary "statefulset" "deployment") $liveName }}
{{- $hasClaim := not (empty $set) }}
{{- $hasFiles := false }}
{{- range dig "spec" "template" "spec" "volumes" list $live }}
  {{- if eq .name "secrets" }}{{ $hasFiles = true }}{{ end }}
  {{- if and (eq .name "data") .persistentVolumeClaim }}{{ $hasClaim = true }}{{ end }}
{{- end }}
{{- $restorer := lookup "v1" "Pod" $namespace (printf "%s-restore" $name) }}

{{- if .Values.restore }}
  {{- /* Old volumes of the other pods would bring the old cluster back. */}}
  {{- $claims := list }}
  {{- $pattern := printf ($isCluster | ternary "^data-%s-[0-9]+$" "^%s-data$") (regexQuoteMeta $name) }}
  {{- range (lookup "v1" "PersistentVolumeClaim" $namespace "").items }}
    {{- if regexMatch $pattern .metadata.name }}{{ $claims = append $claims .metadata.name }}{{ end }}
  {{- end }}
  {{- if and $claims (not $restorer) }}
    {{- $stop := empty $live | ternary "" (printf "  %s\n" $delete) }}
    {{- fail (printf "a restore needs new volumes. To delete the present data, run:\n%s  %s delete pvc %s" $stop $kubectl (join " " $claims)) }}
  {{- end }}
{{- else if and $restorer (ne (dig "status" "phase" "" $restorer) "Succeeded") }}
  {{- fail (printf "the restore has not succeeded, so the broker would start empty: see `%s logs %s-restore`. To give the restore up, delete that pod" $kubectl $name) }}
{{- end }}

{{- if and $live (not .Values.restore) }}
  {{- $change := "" }}
  {{- $files := (lookup "v1" "ConfigMap" $namespace $liveName).data | default dict }}
  {{- $before := get $files "config.yml" | default (get $files (printf "%s-0.yml" $liveName)) | fromYaml }}
  {{- $after := include "corqtt.settings" . | fromYaml }}
  {{- $ways := list (include "corqtt.storageWay" $before) (include "corqtt.storageWay" $after) }}
  {{- $isStored := or (eq (first $ways) "redis") (and $hasClaim (ne (first $ways) "memory")) }}
  {{- if ne $isCluster (empty $deployment) }}
    {{- $change = "mode" }}
  {{- else if ne $liveName $name }}
    {{- $change = printf "the name %s to %s" $liveName $name }}
  {{- else if and $hasClaim (not .Values.persistence.enabled) }}
    {{- $change = "persistence.enabled" }}
  {{- else if not $before }}
  {{- else if and (ne (first $ways) (last $ways)) (or (not (has "embedded" $ways)) (has "redis" $ways) (has "memory" $ways)) }}
    {{- $change = "config.storage-way" }}
  {{- else if and (ne (first $ways) "redis") (ne (get $before "storage-path" | toString | clean) (get $after "storage-path" | toString | clean)) }}
    {{- $change = "config.storage-path" }}
  {{- end }}
  {{- if and $change $isStored }}
    {{- fail (printf (join "\n" (list
      "this upgrade changes %s, so the broker would start without its sessions and retained messages."
      "If you have not meant that, pass your values again, or --reuse-values. To move the data:"
      "  1. Upgrade with the old values and service.paused=true, and take a backup with `corqtt backup`."
      "  2. Upgrade with the new values and restore=true, and run `%s attach -i %s-restore < BACKUP`."
      "  3. Upgrade with restore=false and service.paused=false."
      "docs/containers.md has the commands. To start empty instead, first run `%s`")) $change $kubectl $name $delete) }}
  {{- end }}

  {{- /* The chart's defaults admit nobody. Variables and further volumes may name other users. */}}
  {{- $hasUsers := or .Values.secret.create .Values.secret.existingSecret .Values.env .Values.envFrom .Values.extraVolumeMounts }}
  {{- if and $hasFiles (include "corqtt.hasNoLogin" .) (not .Values.allowAnonymous) (not $hasUsers) }}
    {{- fail "this upgrade takes the Secret away from the broker, which would then refuse every client: pass your values again, or --reuse-values" }}
  {{- end }}

  {{- /* Kubernetes would refuse the StatefulSet only after Helm has changed the other objects. */}}
  {{- if and $set $isCluster (eq $liveName $name) }}
    {{- $template := first $set.spec.volumeClaimTemplates }}
    {{- $claim := $template.spec }}
    {{- $wanted := include "corqtt.claim" .Values.persistence | fromYaml }}
    {{- range $field, $key := dict "storageClassName" "storageClass" "accessModes" "accessModes" }}
      {{- if ne (toJson (pick $claim $field)) (toJson (pick $wanted $field)) }}
        {{- fail (printf "Kubernetes cannot change persistence.%s of a StatefulSet (%s). Keep that value, or restore a backup to new volumes, as docs/containers.md says" $key (get $claim $field | toJson)) }}
      {{- end }}
    {{- end }}
    {{- if ne (toJson (dig "metadata" "annotations" dict $template)) (toJson (.Values.persistence.annotations | default dict)) }}
      {{- fail (printf "Kubernetes cannot change persistence.annotations of a StatefulSet. Annotate the claims yourself, run `%s --cascade=orphan`, and upgrade again" $delete) }}
    {{- end }}
    {{- if ne (include "corqtt.bytes" $claim.resources.requests.storage) (include "corqtt.bytes" .Values.persistence.size) }}
      {{- fail (printf (join "\n" (list
        "Kubernetes cannot change persistence.size of a StatefulSet (%v). Enlarge each pod's claim, delete the StatefulSet without its pods, and upgrade again:"
        "  %s patch pvc data-%s-N --patch '{\"spec\":{\"resources\":{\"requests\":{\"storage\":\"%v\"}}}}'"
        "  %s --cascade=orphan")) $claim.resources.requests.storage $kubectl $name .Values.persistence.size $delete) }}
    {{- end }}
  {{- end }}

  {{- /* A pod does not start without the Secrets that it mounts. The chart's own Secrets come with the upgrade. */}}
  {{- $own := and .Values.secret.create (not .Values.secret.existingSecret) | empty | ternary "" $name }}
  {{- $named := dict "secret" .Values.secret.existingSecret "cluster" ($isCluster | ternary .Values.cluster.existingSecret "") "tls" (and .Values.tls.enabled .Values.tls.existingSecret) }}
  {{- range $key, $secret := $named }}
    {{- if and $secret (dig "enabled" true ($.Values.check | default dict)) (ne (toString $secret) $own) (not (lookup "v1" "Secret" $namespace (toString $secret))) }}
      {{- fail (printf "%s.existingSecret names the Secret %q, which does not exist: create it first. If it comes with this upgrade, set check.enabled=false" $key $secret) }}
    {{- end }}
  {{- end }}

  {{- $type := dig "spec" "type" "ClusterIP" (lookup "v1" "Service" $namespace $name) }}
  {{- if and (ne $type "ClusterIP") (not (hasKey (include "corqtt.services" . | fromYaml) "")) }}
    {{- fail (printf "the %s Service %s would have no port left, and lose its address: give service.mqtt.type and the port that clients use, such as service.ws.type, the same type" $type $name) }}
  {{- end }}
{{- end }}
