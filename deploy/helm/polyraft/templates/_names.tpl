{{- /* The names that the templates have in common. */ -}}

{{- define "polyraft.name" -}}
{{- if contains .Chart.Name .Release.Name -}}
{{- .Release.Name | trunc 40 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name .Chart.Name | trunc 40 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{- define "polyraft.peers" -}}
{{- printf "%s-peers" (include "polyraft.name" .) -}}
{{- end -}}

{{- /* The ids of the nodes, which are the ordinals of their pods: 1,2,3. Numbers in JSON come back as floating point. */ -}}
{{- define "polyraft.ids" -}}
{{- $first := int (.Values.firstNode | default 1) -}}
{{- untilStep $first (int (add $first .Values.replicas)) 1 | join "," -}}
{{- end -}}

{{- /* The DNS name of a node's pod: list CONTEXT ID. */ -}}
{{- define "polyraft.host" -}}
{{- $id := index . 1 -}}
{{- with index . 0 -}}
{{ include "polyraft.name" . }}-{{ $id }}.{{ include "polyraft.peers" . }}.{{ .Release.Namespace }}.svc.{{ .Values.cluster.domain }}
{{- end -}}
{{- end -}}

{{- /* The DNS name of all pods, ready or not. */ -}}
{{- define "polyraft.peersHost" -}}
{{ include "polyraft.peers" . }}.{{ .Release.Namespace }}.svc.{{ .Values.cluster.domain }}
{{- end -}}

{{- define "polyraft.selector" -}}
app.kubernetes.io/name: polyraft
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "polyraft.labels" -}}
{{ include "polyraft.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
{{- end -}}

{{- /* Of the pods that take backups. No Service or budget of the nodes may select them. */ -}}
{{- define "polyraft.backupSelector" -}}
app.kubernetes.io/name: polyraft-backup
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}
