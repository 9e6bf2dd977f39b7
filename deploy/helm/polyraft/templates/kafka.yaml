{{- with $kafka := and (.Values.kafka).enabled .Values.kafka }}
{{- $name := include "polyraft.name" $ }}
{{- $ids := include "polyraft.ids" $ | splitList "," }}
{{- if and (.tls).secret (.tls).certManager }}
{{- fail "kafka.tls: set either secret or certManager" }}
{{- end }}
{{- if and (.tls).nodeCertificates (include "polyraft.kafkaSecret" $) }}
{{- fail "kafka.tls.nodeCertificates: set neither secret nor certManager beside it" }}
{{- end }}
{{- if and ($.Values.firstUsers).kafka (not .sasl) }}
{{- fail "firstUsers.kafka needs kafka.sasl" }}
{{- end }}
{{- if and (.tls).clientCertificates (not (include "polyraft.kafkaSecret" $)) }}
{{- fail "kafka.tls.clientCertificates needs kafka.tls.secret or kafka.tls.certManager" }}
{{- end }}
{{- if not (or .sasl (.tls).clientCertificates .allowAnonymous) }}
{{- fail "kafka.enabled would let any client read and delete every topic: set kafka.sasl or kafka.tls.clientCertificates, or else kafka.allowAnonymous" }}
{{- end }}
{{- if and .advertise (gt (len $ids) 1) (not (contains "{id}" .advertise)) }}
{{- fail (printf "kafka.advertise = %q: must contain {id}, because each node needs an address of its own" .advertise) }}
{{- end }}
{{- if (.tls).certManager }}
{{- $service := printf "%s.%s.svc" $name $.Release.Namespace }}
{{- $hosts := list $name $service (printf "%s.%s" $service $.Values.cluster.domain) }}
{{- range $id := $ids }}
{{- $hosts = include "polyraft.kafkaAddress" (list $ $id) | splitList ":" | first | append $hosts }}
{{- end }}
{{- with $.Values.certificates.certManager }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-kafka
  labels: {{- include "polyraft.labels" $ | nindent 4 }}
spec:
  secretName: {{ include "polyraft.kafkaSecret" $ }}
  dnsNames: {{ uniq $hosts | toJson }}
  usages: [digital signature, server auth]
  privateKey: { algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always }
  duration: {{ .duration }}
  renewBefore: {{ .renewBefore }}
  issuerRef: { name: {{ .issuer.name }}, kind: {{ .issuer.kind }}, group: cert-manager.io }
{{- end }}
{{- end }}
{{- if (.nodeServices).type }}
{{- range $id := $ids }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-kafka-{{ $id }}
  labels:
    {{- include "polyraft.labels" $ | nindent 4 }}
    app.kubernetes.io/component: kafka
  {{- with $kafka.nodeServices.annotations }}
  annotations: {{ toJson . | replace "{id}" $id }}
  {{- end }}
spec:
  type: {{ $kafka.nodeServices.type }}
  ipFamilyPolicy: PreferDualStack
  # A node that is not ready may still lead partitions.
  publishNotReadyAddresses: true
  selector:
    {{- include "polyraft.selector" $ | nindent 4 }}
    apps.kubernetes.io/pod-index: {{ quote $id }}
  ports:
    - { name: kafka, port: {{ include "polyraft.kafkaPort" $ }}, targetPort: kafka, protocol: TCP }
{{- end }}
{{- end }}
{{- end }}
