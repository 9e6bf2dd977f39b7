{{- /* What the templates share of Kafka's port. After `helm upgrade --reuse-values` any of its values may be missing. */ -}}

{{- /* Empty while it is off. */ -}}
{{- define "polyraft.kafkaPort" -}}
{{- if (.Values.kafka).enabled -}}
{{- int (.Values.kafka.port | default 9092) -}}
{{- end -}}
{{- end -}}

{{- /* The Secret with its certificate. Empty while it is off, or has no TLS. */ -}}
{{- define "polyraft.kafkaSecret" -}}
{{- with and (.Values.kafka).enabled .Values.kafka.tls -}}
{{- if .certManager }}{{ include "polyraft.name" $ }}-kafka{{ else }}{{ .secret | default "" }}{{ end -}}
{{- end -}}
{{- end -}}

{{- /* The host:port that a node advertises: list CONTEXT ID. */ -}}
{{- define "polyraft.kafkaAddress" -}}
{{- $ofPod := printf "%s:%s" (include "polyraft.host" .) (include "polyraft.kafkaPort" (first .)) -}}
{{- (first .).Values.kafka.advertise | default $ofPod | replace "{id}" (last .) -}}
{{- end -}}

{{- /* Its tables in the nodes' configuration. None while it is off, because earlier releases refuse their names. */ -}}
{{- define "polyraft.kafkaConfig" }}
    {{- with and (.Values.kafka).enabled .Values.kafka }}

    [server.kafka]
    listen = ":{{ include "polyraft.kafkaPort" $ }}"
    sasl = {{ dig "sasl" false . }}
    allow_anonymous = {{ dig "allowAnonymous" false . }}
    auto_create_topics = {{ dig "autoCreateTopics" true . }}
    default_partitions = {{ int (dig "defaultPartitions" 1 .) }}
    {{- with .cleanerMemoryBytes }}
    cleaner_memory_bytes = {{ quote . }}
    {{- end }}
    {{- with .cleanerBytesPerSecond }}
    cleaner_bytes_per_second = {{ quote . }}
    {{- end }}
    {{- if include "polyraft.kafkaSecret" $ }}

    [server.kafka.tls]
    cert = "/etc/polyraft/kafka/tls.crt"
    key = "/etc/polyraft/kafka/tls.key"
    {{- if .tls.clientCertificates }}
    ca = "/etc/polyraft/kafka/ca.crt"
    {{- end }}
    {{- end }}
    {{- end }}
{{- end }}
