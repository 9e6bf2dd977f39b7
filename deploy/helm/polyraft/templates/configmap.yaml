apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "polyraft.name" . }}
  labels: {{- include "polyraft.labels" . | nindent 4 }}
data:
  node.toml: |
    {{- include "polyraft.config" . }}
  {{- /* The pods of a StatefulSet are alike, but each can mount the file that has its id in the name. */}}
  {{- with $nodes := (.Values.topology).nodes }}
  {{- range $id := include "polyraft.ids" $ | splitList "," }}
  node-{{ $id }}.toml: |
    {{- include "polyraft.config" $ }}
    {{- include "polyraft.table" (list "labels" (get $nodes $id)) }}
  {{- end }}
  {{- end }}

{{- /* A table of the file: list NAME PAIRS. An empty one is left out, because earlier releases refuse its name. */}}
{{- define "polyraft.table" }}
    {{- with last . }}

    [{{ first $ }}]
    {{- range $key, $value := . }}
    {{ $key }} = {{ toJson $value }}
    {{- end }}
    {{- end }}
{{- end }}

{{- define "polyraft.config" }}
    {{- $server := ternary .Values.server dict (not .Values.program) }}
    # The same on every node; what differs comes from the pod's environment.
    node_id = 1
    data_dir = "/var/lib/polyraft/data"
    listen = ":7400"

    [tls]
    ca = "/etc/polyraft/certs/ca.pem"
    cert = "/etc/polyraft/certs/node-1.pem"
    key = "/etc/polyraft/node.key"
    {{- if not .Values.certificates.certManager.enabled }}
    crl = "/etc/polyraft/certs/crl.pem"
    {{- end }}

    [cluster]
    name = {{ .Values.cluster.name | quote }}
    profile = {{ .Values.cluster.profile | quote }}
    nodes = [
    {{- range $id := include "polyraft.ids" $ | splitList "," }}
      { id = {{ $id }}, address = "{{ include "polyraft.host" (list $ $id) }}:7400" },
    {{- end }}
    ]
    {{- if not .Values.program }}
    groups = [
    {{- range .Values.cluster.groups }}
      { id = {{ int64 .id }}, name = {{ .name | quote }}{{ with .nodes }}, nodes = {{ toJson . }}{{ end }} },
    {{- end }}
    ]
    {{- end }}
    {{- include "polyraft.table" (list "in_sync" .Values.inSync) }}
    {{- include "polyraft.table" (list "balance" .Values.balance) }}

    [server]
    client_listen = ":2379"
    admin_listen = ":2381"
    {{- range $key, $value := omit $server "auto_compaction_by_keyspace" "keyspace_by_user" }}
    {{ $key }} = {{ toJson $value }}
    {{- end }}

    [server.client_urls]
    {{- range $id := include "polyraft.ids" $ | splitList "," }}
    {{ $id }} = "http{{ if ($.Values.tls).etcd }}s{{ end }}://{{ include "polyraft.host" (list $ $id) }}:2379"
    {{- end }}
    {{- range $table, $pairs := pick $server "auto_compaction_by_keyspace" "keyspace_by_user" }}

    [server.{{ $table }}]
    {{- range $key, $value := $pairs }}
    {{ $key | quote }} = {{ $value | quote }}
    {{- end }}
    {{- end }}
    {{- include "polyraft.kafkaConfig" . }}

    [server.admin_access]
    {{- range without .Values.adminTokens.roles "backup" }}
    {{ . }}_token_file = "/etc/polyraft/tokens/{{ . }}"
    {{- end }}
    {{- $roles := dict }}
    {{- if .Values.adminTokens.strict }}
    {{- $_ := set $roles "strict" true }}
    {{- end }}
    {{- if has "backup" .Values.adminTokens.roles }}
    {{- $_ := set $roles "backup_token_file" "/etc/polyraft/tokens/backup" }}
    {{- end }}
    {{- include "polyraft.table" (list "server.admin_roles" $roles) }}
    {{- with .Values.extraConfig }}

    {{- . | nindent 4 }}
    {{- end }}
{{- end }}
