# The nodes find each other here. They must before they are ready: none is without the others.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "polyraft.peers" . }}
  labels: {{- include "polyraft.labels" . | nindent 4 }}
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector: {{- include "polyraft.selector" . | nindent 4 }}
  ports:
    - { name: peers, port: 7400, targetPort: peers, protocol: UDP }
    - { name: admin, port: 2381, targetPort: admin, protocol: TCP }
    {{- with include "polyraft.kafkaPort" . }}
    - { name: kafka, port: {{ . }}, targetPort: kafka, protocol: TCP }
    {{- end }}
---
# Clients connect to any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "polyraft.name" . }}
  labels:
    {{- include "polyraft.labels" . | nindent 4 }}
    app.kubernetes.io/component: clients
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  ipFamilyPolicy: PreferDualStack
  selector: {{- include "polyraft.selector" . | nindent 4 }}
  ports:
    - { name: etcd, port: 2379, targetPort: clients, protocol: TCP, appProtocol: {{ if (.Values.tls).etcd }}https{{ else }}kubernetes.io/h2c{{ end }} }
    {{- with include "polyraft.kafkaPort" . }}
    - { name: kafka, port: {{ . }}, targetPort: kafka, protocol: TCP }
    {{- end }}
