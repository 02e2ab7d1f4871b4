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
