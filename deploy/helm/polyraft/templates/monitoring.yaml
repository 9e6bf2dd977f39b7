{{- if .Values.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "polyraft.name" . }}
  labels:
    {{- include "polyraft.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchExpressions:
      - { key: app.kubernetes.io/instance, operator: In, values: [{{ .Release.Name | quote }}] }
      - { key: app.kubernetes.io/component, operator: DoesNotExist }
  jobLabel: app.kubernetes.io/name
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      {{- if (.Values.tls).admin }}
      scheme: https
      tlsConfig:
        ca:
          secret: {{ include "polyraft.authority" . }}
        # Prometheus connects to addresses, and this is the one name that every node's certificate has.
        serverName: localhost
      {{- end }}
      authorization:
        credentials: { name: {{ .Values.adminTokens.secret }}, key: read }
      # The labels that rules and dashboards know a node by.
      relabelings:
        - { targetLabel: cluster, replacement: {{ .Values.cluster.name | quote }} }
        - targetLabel: node
          sourceLabels: [__meta_kubernetes_pod_label_apps_kubernetes_io_pod_index]
{{- end }}
{{- if .Values.prometheusRule.enabled }}
{{- range $path, $_ := .Files.Glob "files/rules/*.yml" }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "polyraft.name" $ }}-{{ base $path | trimSuffix ".yml" | trimPrefix "polyraft-" }}
  labels:
    {{- include "polyraft.labels" $ | nindent 4 }}
    {{- with $.Values.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec: {{- $.Files.Get $path | nindent 2 }}
{{- else }}
{{- fail "prometheusRule.enabled: the chart was packaged without files/rules" }}
{{- end }}
{{- end }}
{{- if .Values.dashboards.enabled }}
{{- range $path, $_ := .Files.Glob "files/dashboards/*.json" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "polyraft.name" $ }}-dashboard-{{ base $path | trimSuffix ".json" }}
  labels:
    {{- include "polyraft.labels" $ | nindent 4 }}
    {{- with $.Values.dashboards.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
data:
  {{ base $path }}: {{ $.Files.Get $path | toJson }}
{{- else }}
{{- fail "dashboards.enabled: the chart was packaged without files/dashboards" }}
{{- end }}
{{- end }}
