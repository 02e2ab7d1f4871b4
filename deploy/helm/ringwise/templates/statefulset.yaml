{{- $name := include "ringwise.name" . }}
{{- $domain := include "ringwise.domain" . }}
{{- $scheme := ternary "HTTP" "HTTPS" (empty .Values.tls.existingSecret) }}
{{- $replicas := int .Values.replicas }}
{{- if .Values.autoscaler.enabled }}
{{- /* An upgrade must not undo what the autoscaler has done: that would stop nodes which have data. */}}
{{- $replicas = dig "spec" "replicas" $replicas (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) | int }}
{{- end }}
{{- if lt $replicas (int .Values.expect) }}
{{- fail "replicas is below expect, so the cluster would never begin" }}
{{- end }}
{{- if not (has .Values.antiAffinity (list "required" "preferred")) }}
{{- fail "antiAffinity is required or preferred" }}
{{- end }}
{{- $processes := int .Values.processes }}
{{- if and (not (kindIs "invalid" .Values.processes)) (or (lt $processes 1) (gt $processes 128)) }}
{{- fail "processes is a number from 1 to 128" }}
{{- end }}
{{- $zones := .Values.zones | default dict }}
{{- if and $zones.enabled (not $zones.podsHaveLabel) (semverCompare "<1.35.0-0" .Capabilities.KubeVersion.Version) }}
{{- fail "before Kubernetes 1.35, a pod does not know its zone: see zones.podsHaveLabel in values.yaml" }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if eq (has "--rack=$(ZONE)" (first .spec.template.spec.containers).args) (not $zones.enabled) }}
{{- fail "zones.enabled cannot change, because members keep their racks: restore a backup into a new release" }}
{{- end }}
{{- end }}
{{- $zonesMin := int $zones.min }}
{{- if and (not (kindIs "invalid" $zones.min)) (lt $zonesMin 1) }}
{{- fail "zones.min is a number from 1" }}
{{- end }}
{{- if not (regexMatch `^(null|\[("?\d+"?,?)*\])$` (toJson $zones.separatePods)) }}
{{- fail "zones.separatePods is a list of the numbers of pods, such as [0, 1, 2]" }}
{{- end }}
{{- $zonesMin = $zonesMin | default (len ($zones.separatePods | default list)) }}
{{- if and $zones.enabled (not $zonesMin) }}
{{- /* A running cluster may have fewer zones, and its next rolling update would leave a pod pending. */}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $zonesMin = dig "minDomains" 0 (first (.spec.template.spec.topologySpreadConstraints | default (list dict))) | int }}
{{- else }}
{{- /* Even an empty list shows that Helm can ask the cluster, so the StatefulSet is really new. */}}
{{- if and (semverCompare ">=1.28.0-0" .Capabilities.KubeVersion.Version) (lookup "apps/v1" "StatefulSet" .Release.Namespace "") }}
{{- $zonesMin = min 3 (int .Values.expect) }}
{{- end }}
{{- end }}
{{- end }}
{{- /*
Without the cluster, Helm cannot name separate pods, so `zones.min` has to count all of them. Beside a zone without pods, each
other zone then takes its share, and no more. So a new cluster waits for that zone, and the pods of a running one come back.
*/}}
{{- $countsAllPods := and $zones.enabled $zones.min (not $zones.separatePods) (not (lookup "apps/v1" "StatefulSet" .Release.Namespace "")) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "ringwise.nodeLabels" . | nindent 4 }}
spec:
  replicas: {{ $replicas }}
  serviceName: {{ $name }}-nodes
  # No pod is ready without the others.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "ringwise.nodeLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "ringwise.nodeLabels" . | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "ringwise.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 120
      affinity:
        podAntiAffinity:
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "ringwise.nodeLabels" . | fromYaml)) }}
          {{- $preferred := list }}
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
          {{- else }}
          {{- $preferred = append $preferred (dict "weight" 100 "podAffinityTerm" $term) }}
          {{- end }}
          {{- if $zones.enabled }}
          {{- /* The zone with the fewest pods gets the full score. Unlike that of a spread constraint, it outweighs free resources. */}}
          {{- $inZone := dict "topologyKey" "topology.kubernetes.io/zone" "labelSelector" $term.labelSelector }}
          {{- $preferred = append $preferred (dict "weight" 100 "podAffinityTerm" $inZone) }}
          {{- end }}
          {{- with $preferred }}
          preferredDuringSchedulingIgnoredDuringExecution: {{ toJson . }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: {{ if $countsAllPods }}{{ max 1 (div .Values.replicas $zonesMin) }}{{ else }}1{{ end }}
          {{- if and $zones.enabled $zonesMin }}
          minDomains: {{ $zonesMin }}
          {{- end }}
          whenUnsatisfiable: {{ ternary "ScheduleAnyway" "DoNotSchedule" (not $zones.enabled) }}
          labelSelector:
            matchLabels: {{ toJson $term.labelSelector.matchLabels }}
            {{- if and $zones.enabled (not $countsAllPods) }}
            matchExpressions: [{key: statefulset.kubernetes.io/pod-name, operator: In, values: {{ include "ringwise.separatePods" . }}}]
            {{- end }}
      {{- if $processes }}
      initContainers:
        # The directory of a single node becomes that of the first process. After a crash, the next start goes on.
        - name: first-process
          {{- include "ringwise.container" . | nindent 10 }}
          command:
            - sh
            - -ec
            - |
              cd /var/lib/ringwise
              if [ -e node/identity ]; then mv node p1; fi
              if [ -d p1 ]; then mkdir -p node; mv p1 node/p1; fi
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ringwise}
      {{- end }}
      containers:
        - name: ringwise
          {{- include "ringwise.container" . | nindent 10 }}
          args:
            - serve
            {{- if $processes }}
            - --processes={{ $processes }}
            {{- else }}
            - --name=$(POD_NAME)
            {{- end }}
            {{- if $zones.enabled }}
            - --rack=$(ZONE)
            {{- end }}
            - "--host={{ .Values.listen }}"
            - --advertise=$(POD_NAME).{{ $domain }}
            {{- range until (int .Values.expect) }}
            - --join={{ $name }}-{{ . }}.{{ $domain }}:9379
            {{- end }}
            - --expect={{ mul (int .Values.expect) (max 1 $processes) }}
            {{- /* YAML reads a plain off as false. */}}
            {{- if or .Values.healAfter (kindIs "bool" .Values.healAfter) }}
            - --heal-after={{ .Values.healAfter | default "off" }}
            {{- end }}
            - --data-dir=/var/lib/ringwise/node
            - --password-file=/run/secrets/ringwise/password
            - --admin-password-file=/run/secrets/ringwise/admin-password
            {{- if .Values.tls.existingSecret }}
            - --tls-cert=/run/secrets/ringwise/tls.crt
            - --tls-key=/run/secrets/ringwise/tls.key
            - --tls-ca=/run/secrets/ringwise/ca.crt
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- if $zones.enabled }}
            - name: ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['{{ $zones.label | default "topology.kubernetes.io/zone" }}']"}}
            {{- end }}
            {{- if $processes }}
            # The kubelet restarts a pod that has left, until the replicas are lowered.
            - {name: RINGWISE_SERVE_REJOIN, value: "no"}
            {{- end }}
            - {name: RINGWISE_HOST, value: "$(POD_NAME).{{ $domain }}"}
            {{- include "ringwise.clientVariables" . | nindent 12 }}
            {{- range $option, $value := .Values.options }}
            - name: RINGWISE_SERVE_{{ $option | upper | replace "-" "_" }}
              value: {{ include "ringwise.value" $value | quote }}
            {{- end }}
          ports:
            - {name: redis, containerPort: 7379}
            - {name: http, containerPort: 8379}
            - {name: peers, containerPort: 9379}
            - {name: gossip, containerPort: 9379, protocol: UDP}
            - {name: cluster, containerPort: 10379}
            {{- range until $processes }}
            - {name: metrics-{{ add1 . }}, containerPort: {{ add 8380 . }}}
            {{- end }}
          # The ports open when the log is replayed. /health does not depend on other nodes, so no outage restarts all pods.
          startupProbe:
            httpGet: {path: /health, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /health, port: http, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          # It fails on a pod that is cut off, or serves less than another. A new pod fails it while a rolling update has to wait.
          readinessProbe:
            httpGet: {path: /ready/rollout, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ringwise}
            - {name: secrets, mountPath: /run/secrets/ringwise, readOnly: true}
            - {name: tmp, mountPath: /tmp}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "ringwise.labels" . | nindent 4 }}
spec:
  # Two of the three copies of each key stay up.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "ringwise.nodeLabels" . | nindent 6 }}
