{{- if .Values.autoscaler.enabled }}
{{- $name := include "ringwise.name" . }}
{{- if lt (int .Values.autoscaler.min) (int .Values.expect) }}
{{- fail "autoscaler.min is below expect, so the autoscaler could drain a seed" }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-autoscaler
  labels: {{- include "ringwise.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-autoscaler
  labels: {{- include "ringwise.labels" . | nindent 4 }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $name }}]
    verbs: [get, patch]
  # Only the claims of pods that it may add and drain.
  {{- $most := max (int .Values.autoscaler.max) (int .Values.replicas) (dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name)) | int }}
  {{- if gt $most (int .Values.expect) }}
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames:
      {{- range untilStep (int .Values.expect) $most 1 }}
      - data-{{ $name }}-{{ . }}
      {{- end }}
    verbs: [get, delete]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-autoscaler
  labels: {{- include "ringwise.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-autoscaler}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-autoscaler, namespace: {{ .Release.Namespace }}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-autoscaler
  labels: {{- include "ringwise.labels" . | nindent 4 }}
spec:
  replicas: 1
  strategy: {type: Recreate}  # never two at a time
  selector:
    matchLabels:
      {{- include "ringwise.labels" . | nindent 6 }}
      app.kubernetes.io/component: autoscaler
  template:
    metadata:
      labels:
        {{- include "ringwise.labels" . | nindent 8 }}
        app.kubernetes.io/component: autoscaler
    spec:
      {{- include "ringwise.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-autoscaler
      terminationGracePeriodSeconds: 1  # it may be killed at any time
      containers:
        - name: autoscaler
          {{- include "ringwise.container" . | nindent 10 }}
          args:
            - autoscale
            - --provider=kubernetes
            - --namespace={{ .Release.Namespace }}
            - --statefulset={{ $name }}
            - --host={{ $name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
            - --min={{ int .Values.autoscaler.min }}
            - --max={{ int .Values.autoscaler.max }}
            {{- range $option, $value := .Values.autoscaler.options }}
            - "--{{ $option }}={{ include "ringwise.value" $value }}"
            {{- end }}
          env: {{- include "ringwise.clientVariables" . | nindent 12 }}
          resources: {{ toJson .Values.autoscaler.resources }}
          volumeMounts:
            - {name: secrets, mountPath: /run/secrets/ringwise, readOnly: true}
            - {name: tmp, mountPath: /tmp}
{{- end }}
