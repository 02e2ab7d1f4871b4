{{- define "ringwise.name" -}}
{{- $name := ternary .Release.Name (printf "%s-ringwise" .Release.Name) (contains "ringwise" .Release.Name) -}}
{{- $name | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{/* The domain of the pods' own names. */}}
{{- define "ringwise.domain" -}}
{{ include "ringwise.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "ringwise.labels" -}}
app.kubernetes.io/name: ringwise
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "ringwise.nodeLabels" -}}
{{ include "ringwise.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* What the pods of nodes, of the autoscaler and of backups have in common. It meets the Pod Security Standard "restricted". */}}
{{- define "ringwise.pod" -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
volumes:
  - {name: tmp, emptyDir: {}}
  - name: secrets
    projected:
      defaultMode: 0440
      sources:
        - secret: {name: {{ .Values.passwords.existingSecret | default (include "ringwise.name" .) }}}
        {{- with .Values.tls.existingSecret }}
        - secret: {name: {{ . }}}
        {{- end }}
{{- end }}

{{- define "ringwise.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* For the commands that ask a node: the autoscaler, backups, and `kubectl exec POD -- ringwise status`. */}}
{{- define "ringwise.clientVariables" -}}
- {name: RINGWISE_PASSWORD_FILE, value: /run/secrets/ringwise/admin-password}
{{- if .Values.tls.existingSecret }}
- {name: RINGWISE_TLS_CA, value: /run/secrets/ringwise/ca.crt}
{{- end }}
{{- end }}

{{/* Helm reads numbers as floats, and would write 2000000 as 2e+06. */}}
{{- define "ringwise.value" -}}
{{ ternary (toString .) (toJson .) (kindIs "string" .) }}
{{- end }}

{{/*
The names of the pods that must be in different zones, as a list in JSON.

The copies of a key go to different racks, however many pods each has. So one pod in each of three zones keeps the quorums.
A rule that compared all pods would keep those of healthy zones pending while another zone has none.

The scheduler applies the same rule to a new pod and to one whose volume ties it to a zone. So if Helm cannot ask where the pods
are, no two of them may be named, because they might share a zone. A list of one pod still keeps all off machines without a zone.
*/}}
{{- define "ringwise.separatePods" -}}
{{- $name := include "ringwise.name" . }}
{{- $zones := .Values.zones }}
{{- $wanted := int ($zones.min | default 3) }}
{{- $present := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $pods := list }}
{{- if $zones.separatePods }}
  {{- range $zones.separatePods }}
    {{- $pods = append $pods (printf "%s-%d" $name (int .)) }}
  {{- end }}
{{- else if $present }}
  {{- $constraint := first ($present.spec.template.spec.topologySpreadConstraints | default (list dict)) }}
  {{- range dig "labelSelector" "matchExpressions" list $constraint }}
    {{- $pods = .values }}
  {{- end }}
  {{- if ne (len $pods) $wanted }}
    {{- $pods = include "ringwise.podsThatCanBeSeparate" (list . $present.spec.replicas) | fromJsonArray }}
    {{- $pods = slice $pods 0 (min $wanted (len $pods)) }}
  {{- end }}
{{- else if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}
  {{- range until $wanted }}
    {{- $pods = append $pods (printf "%s-%d" $name .) }}
  {{- end }}
{{- end }}
{{- toJson ($pods | default (list (printf "%s-0" $name))) }}
{{- end }}

{{/* The first pod of each zone, and then the pods that no volume ties to a zone yet. It takes the context and the present replicas. */}}
{{- define "ringwise.podsThatCanBeSeparate" -}}
{{- $context := first . }}
{{- $namespace := $context.Release.Namespace }}
{{- $label := $context.Values.zones.label | default "topology.kubernetes.io/zone" }}
{{- $taken := dict }}
{{- $placed := list }}
{{- $free := list }}
{{- range until (int (max (last .) $context.Values.replicas)) }}
  {{- $pod := printf "%s-%d" (include "ringwise.name" $context) . }}
  {{- $zone := dig "metadata" "labels" $label "" (lookup "v1" "Pod" $namespace $pod) }}
  {{- if not $zone }}
    {{- if not (dig "spec" "volumeName" "" (lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s" $pod))) }}
      {{- $free = append $free $pod }}
    {{- end }}
  {{- else if not (hasKey $taken $zone) }}
    {{- $_ := set $taken $zone true }}
    {{- $placed = append $placed $pod }}
  {{- end }}
{{- end }}
{{- toJson (concat $placed $free | default list) }}
{{- end }}
