{{- if .Values.backup.url }}
{{- $name := include "ringwise.name" . }}
{{- if not (hasPrefix "s3://" .Values.backup.url) }}
{{- fail "backup.url must begin with s3://, because the pod of a backup keeps no files" }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name | trunc 45 | trimSuffix "-" }}-backup
  labels: {{- include "ringwise.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3  # owners may be changing, or a member may fail during its upload
      template:
        metadata:
          labels:
            {{- include "ringwise.labels" . | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          {{- include "ringwise.pod" . | nindent 10 }}
          restartPolicy: Never
          {{- with .Values.backup.serviceAccountName }}
          serviceAccountName: {{ . }}
          {{- else }}
          automountServiceAccountToken: false
          {{- end }}
          containers:
            - name: backup
              {{- include "ringwise.container" . | nindent 14 }}
              args:
                - backup
                - {{ .Values.backup.url | quote }}
                - --partial
                - --keep={{ int .Values.backup.keep }}
                {{- with .Values.backup.keepDaily }}
                - --keep-daily={{ int . }}
                {{- end }}
                {{- if .Values.backup.incremental }}
                - --incremental
                {{- end }}
                - --host={{ $name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
              env:
                {{- include "ringwise.clientVariables" . | nindent 16 }}
                {{- range $variable, $value := .Values.backup.env }}
                - {name: {{ $variable }}, value: {{ include "ringwise.value" $value | quote }}}
                {{- end }}
              {{- with .Values.backup.existingSecret }}
              envFrom:
                - secretRef: {name: {{ . }}}
              {{- end }}
              resources: {{ toJson .Values.backup.resources }}
              volumeMounts:
                - {name: secrets, mountPath: /run/secrets/ringwise, readOnly: true}
                - {name: tmp, mountPath: /tmp}
{{- end }}
