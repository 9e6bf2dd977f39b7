{{- /* What the templates share of certificates and TLS. After `helm upgrade --reuse-values` any of `tls` may be missing. */ -}}

{{- /* The Secret with the authority's certificate, and its key there. */ -}}
{{- define "polyraft.authority" -}}
{{- if .Values.certificates.certManager.enabled -}}
{ name: {{ include "polyraft.name" . }}-node-{{ int (.Values.firstNode | default 1) }}, key: ca.crt }
{{- else -}}
{ name: {{ quote .Values.certificates.secret }}, key: ca.pem }
{{- end -}}
{{- end -}}

{{- /* That certificate as ca.pem, for a projected volume. */ -}}
{{- define "polyraft.authoritySource" -}}
{{- with include "polyraft.authority" . | printf "secret: %s" | fromYaml -}}
- secret: { name: {{ quote .secret.name }}, items: [{ key: {{ .secret.key }}, path: ca.pem }] }
{{- end -}}
{{- end -}}

{{- /* node-ID.pem or node-ID.key of every node, for a projected volume: list CONTEXT pem|key. */ -}}
{{- define "polyraft.nodeSources" -}}
{{- $context := first . -}}
{{- $ending := last . -}}
{{- range $id := include "polyraft.ids" $context | splitList "," }}
{{- $file := printf "node-%s.%s" $id $ending }}
{{- if $context.Values.certificates.certManager.enabled }}
- secret: { name: {{ include "polyraft.name" $context }}-node-{{ $id }}, items: [{ key: {{ eq $ending "key" | ternary "tls.key" "tls.crt" }}, path: {{ $file }} }] }
{{- else }}
- secret: { name: {{ quote $context.Values.certificates.secret }}, items: [{ key: {{ $file }}, path: {{ $file }} }] }
{{- end }}
{{- end }}
{{- end -}}

{{- /* The tables of the ports that show a node's own certificate, as in the names of variables. Empty if there is none. */ -}}
{{- define "polyraft.tlsTables" -}}
{{- if (.Values.tls).admin }} SERVER__ADMIN_TLS{{ end -}}
{{- if (.Values.tls).etcd }} SERVER__CLIENT_TLS{{ end -}}
{{- if and (.Values.kafka).enabled (.Values.kafka.tls).nodeCertificates }} SERVER__KAFKA__TLS{{ end -}}
{{- end -}}

{{- /* A probe's request: list CONTEXT PATH. The kubelet verifies no certificate. */ -}}
{{- define "polyraft.probe" -}}
{ path: {{ last . }}, port: admin{{ if ((first .).Values.tls).admin }}, scheme: HTTPS{{ end }} }
{{- end -}}
