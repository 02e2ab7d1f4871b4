{{- /*
`helm rollback` applies the replicas of an earlier revision, and renders nothing. So only the API server can keep it from stopping
nodes that have data. The autoscaler lowers the replicas after it has drained a node.
*/}}
{{- if and .Values.autoscaler.enabled .Values.autoscaler.guard (.Capabilities.APIVersions.Has "admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy") }}
{{- $name := include "ringwise.name" . }}
{{- $policy := printf "%s.%s.replicas" $name .Release.Namespace }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}
  labels: {{- include "ringwise.labels" . | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets, statefulsets/scale]
        resourceNames: [{{ $name }}]
  validations:
    - expression: >-
        request.userInfo.username == "system:serviceaccount:{{ .Release.Namespace }}:{{ $name }}-autoscaler"
        || object.spec.?replicas.orValue(0) >= oldObject.spec.?replicas.orValue(0)
      message: >-
        fewer replicas would stop nodes without draining them. Lower autoscaler.max instead, or go back to earlier values with
        'helm upgrade', which keeps the replicas
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $policy }}
  labels: {{- include "ringwise.labels" . | nindent 4 }}
spec:
  policyName: {{ $policy }}
  validationActions: [Deny]
{{- end }}
