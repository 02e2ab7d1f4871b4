# For clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "ringwise.name" . }}
  labels: {{- include "ringwise.labels" . | nindent 4 }}
spec:
  selector: {{- include "ringwise.nodeLabels" . | nindent 4 }}
  ports:
    - {name: redis, port: 7379}
    - {name: http, port: 8379}
    - {name: cluster, port: 10379}
---
# Gives each pod a name. The nodes need these names to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "ringwise.name" . }}-nodes
  labels: {{- include "ringwise.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "ringwise.nodeLabels" . | nindent 4 }}
  ports:
    - {name: peers, port: 9379}
    - {name: http, port: 8379}
