{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "polyraft.name" . }}
  labels: {{- include "polyraft.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "polyraft.selector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    # QUIC between nodes.
    - from:
        - podSelector:
            matchLabels: {{- include "polyraft.selector" . | nindent 14 }}
      ports: [{ port: 7400, protocol: UDP }]
    {{- with .Values.networkPolicy.clients }}
    - from: {{- toYaml . | nindent 8 }}
      ports: [{ port: 2379, protocol: TCP }]
    {{- end }}
    {{- with and (.Values.kafka).enabled .Values.networkPolicy.kafkaClients }}
    - from: {{- toYaml . | nindent 8 }}
      ports: [{ port: {{ include "polyraft.kafkaPort" $ }}, protocol: TCP }]
    {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - from: {{- toYaml . | nindent 8 }}
      ports: [{ port: 2381, protocol: TCP }]
    {{- end }}
    {{- if (.Values.backup).claim }}
    - from:
        - podSelector:
            matchLabels: {{- include "polyraft.backupSelector" . | nindent 14 }}
      ports: [{ port: 2381, protocol: TCP }]
    {{- end }}
  egress:
    - to:
        - podSelector:
            matchLabels: {{- include "polyraft.selector" . | nindent 14 }}
      ports: [{ port: 7400, protocol: UDP }]
    # Names of the other nodes.
    - ports: [{ port: 53, protocol: UDP }, { port: 53, protocol: TCP }]
{{- end }}
