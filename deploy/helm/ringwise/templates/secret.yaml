{{- if not .Values.passwords.existingSecret }}
{{- $name := include "ringwise.name" . }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "ringwise.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep  # as the volumes are kept
data:
  {{- /* An upgrade keeps the passwords. */}}
  {{- $present := lookup "v1" "Secret" .Release.Namespace $name }}
  {{- range list "password" "admin-password" }}
  {{ . }}: {{ dig "data" . (randAlphaNum 32 | b64enc) $present | quote }}
  {{- end }}
{{- end }}
