{{- if .Values.certificates.certManager.enabled }}
{{- range $id := include "polyraft.ids" $ | splitList "," }}
{{- with $.Values.certificates.certManager }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "polyraft.name" $ }}-node-{{ $id }}
  labels: {{- include "polyraft.labels" $ | nindent 4 }}
spec:
  secretName: {{ include "polyraft.name" $ }}-node-{{ $id }}
  # What the other nodes check.
  uris: ["polyraft://{{ $.Values.cluster.name }}/node/{{ $id }}"]
  {{- if include "polyraft.tlsTables" $ }}
  {{- $name := include "polyraft.name" $ }}
  {{- $service := printf "%s.%s.svc" $name $.Release.Namespace }}
  {{- $hosts := list "localhost" (include "polyraft.host" (list $ $id)) (include "polyraft.peersHost" $) }}
  {{- $hosts = concat $hosts (list $name $service (printf "%s.%s" $service $.Values.cluster.domain)) }}
  {{- if ($.Values.kafka).enabled }}
  {{- $hosts = include "polyraft.kafkaAddress" (list $ $id) | splitList ":" | first | append $hosts }}
  {{- end }}
  # What clients check.
  dnsNames: {{ uniq $hosts | toJson }}
  {{- end }}
  usages: [digital signature, server auth, client auth]
  # A running pod gets a renewed certificate, but no new key.
  privateKey: { algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Never }
  duration: {{ .duration }}
  renewBefore: {{ .renewBefore }}
  issuerRef: { name: {{ .issuer.name }}, kind: {{ .issuer.kind }}, group: cert-manager.io }
{{- end }}
{{- end }}
{{- end }}
