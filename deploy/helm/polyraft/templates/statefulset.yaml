{{- if lt (int .Values.terminationGracePeriodSeconds) (int (add .Values.preStopSeconds 15)) }}
{{- fail (printf "terminationGracePeriodSeconds = %v: must be at least preStopSeconds (%v) and 15 more, for the drain" .Values.terminationGracePeriodSeconds .Values.preStopSeconds) }}
{{- end }}
{{- if and .Values.program (.Values.kafka).enabled }}
{{- fail "kafka.enabled: only polyraft itself serves Kafka's protocol, and `program` is set" }}
{{- end }}
{{- /* How long a pod waits until the cluster can spare it: all of the grace but the delay, the drain and 5 s to spare. */ -}}
{{- $checkSeconds := sub .Values.terminationGracePeriodSeconds (add .Values.preStopSeconds 25) }}
{{- /* Of fewer than three nodes none can ever be spared. */ -}}
{{- $checks := and (ge (int .Values.replicas) 3) (gt $checkSeconds 0) }}
{{- $accessModes := list (.Values.persistence.accessMode | default "ReadWriteOnce") }}
{{- /* Kubernetes refuses to change the claims of a StatefulSet that is there. */ -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "polyraft.name" .) }}
{{- $accessModes = (index .spec.volumeClaimTemplates 0).spec.accessModes }}
{{- /* Stopping two members of five while a third restarts would stop the writes. Pods of removed nodes are not ready. */ -}}
{{- $first := int (dig "ordinals" "start" 0 .spec) }}
{{- $kept := include "polyraft.ids" $ | splitList "," }}
{{- range $id := untilStep $first (int (add $first (.spec.replicas | default 1))) 1 }}
{{- if not (has (toString $id) $kept) }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" (include "polyraft.name" $) $id) }}
{{- range dig "status" "conditions" list $pod }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- fail (printf "node %d would be stopped and still serves: first `polyraft cluster remove %d`, then wait until its pod is not ready" $id $id) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "polyraft.name" . }}
  labels: {{- include "polyraft.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "polyraft.peers" . }}
  replicas: {{ .Values.replicas }}
  # A pod's ordinal is its node's id.
  ordinals: { start: {{ int (.Values.firstNode | default 1) }} }
  # None is ready without a majority, so none may wait for another.
  podManagementPolicy: Parallel
  updateStrategy: { type: RollingUpdate }
  # The next node is restarted when this one has been ready for a while.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "polyraft.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "polyraft.labels" . | nindent 8 }}
      annotations:
        checksum/config: {{ include (print $.Template.BasePath "/configmap.yaml") . | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "polyraft.name" . }}
      automountServiceAccountToken: false
      # Kubernetes would set POLYRAFT_SERVICE_HOST and more, which are unknown keys of the configuration.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ int64 .Values.terminationGracePeriodSeconds }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "polyraft.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "polyraft.selector" . | nindent 20 }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "polyraft.selector" . | nindent 14 }}
      containers:
        - name: polyraft
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- with .Values.program }}
          command: [{{ quote . }}]
          {{- end }}
          args: [node, --config, /etc/polyraft/node.toml]
          env:
            - name: POLYRAFT_NODE_ID
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" }
            - { name: POLYRAFT_TLS__CERT, value: /etc/polyraft/certs/node-$(POLYRAFT_NODE_ID).pem }
            - { name: POLYRAFT_TLS__KEY, value: /etc/polyraft/certs/node-$(POLYRAFT_NODE_ID).key }
            {{- with .Values.cluster.holdVersion }}
            # Not in the ConfigMap: pods of the old image read that too, and may refuse the key.
            - { name: POLYRAFT_CLUSTER__HOLD_VERSION, value: {{ int . | quote }} }
            {{- end }}
            {{- if (.Values.topology).fromKubernetes }}
            {{- range list "region" "zone" }}
            - name: POLYRAFT_LABELS__{{ upper . }}
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/{{ . }}']" }
            {{- end }}
            {{- end }}
            {{- if (.Values.kafka).enabled }}
            - name: POLYRAFT_SERVER__KAFKA__ADVERTISE
              value: {{ include "polyraft.kafkaAddress" (list . "$(POLYRAFT_NODE_ID)") | quote }}
            {{- end }}
            {{- if $checks }}
            # A container has one hook, and the image no shell: the node itself waits for its address to disappear.
            - { name: STOP_DELAY, value: "{{ int64 .Values.preStopSeconds }}s" }
            {{- end }}
          ports:
            - { name: clients, containerPort: 2379, protocol: TCP }
            - { name: admin, containerPort: 2381, protocol: TCP }
            - { name: peers, containerPort: 7400, protocol: UDP }
            {{- with include "polyraft.kafkaPort" . }}
            - { name: kafka, containerPort: {{ . }}, protocol: TCP }
            {{- end }}
          # Until the journal has been replayed: ten minutes.
          startupProbe:
            httpGet: { path: /livez, port: admin }
            periodSeconds: 5
            failureThreshold: 120
            terminationGracePeriodSeconds: 30
          # A node that hangs is restarted; one that has lost its quorum is not, which would heal nothing.
          livenessProbe:
            httpGet: { path: /livez, port: admin }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
            # Its hook would wait for an answer that never comes.
            terminationGracePeriodSeconds: 30
          # Clients are sent to nodes whose replicas vote and have a leader. Whether others may stop is no part of it.
          readinessProbe:
            httpGet: { path: /readyz, port: admin }
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 2
          lifecycle:
            # The drain itself follows SIGTERM: requests end, leaderships are handed over.
            preStop:
              {{- if $checks }}
              # It can delay the stop, not prevent it.
              exec:
                command: [/usr/local/bin/polyraft, cluster, check, --without, self, --wait, "{{ $checkSeconds }}s",
                  --token-file, /etc/polyraft/tokens/read]
              {{- else }}
              sleep: { seconds: {{ int64 .Values.preStopSeconds }} }
              {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/polyraft }
            {{- if (.Values.topology).nodes }}
            - { name: config, mountPath: /etc/polyraft/node.toml, subPathExpr: node-$(POLYRAFT_NODE_ID).toml, readOnly: true }
            {{- else }}
            - { name: config, mountPath: /etc/polyraft/node.toml, subPath: node.toml, readOnly: true }
            {{- end }}
            - { name: certs, mountPath: /etc/polyraft/certs, readOnly: true }
            - { name: tokens, mountPath: /etc/polyraft/tokens, readOnly: true }
            {{- if include "polyraft.kafkaSecret" . }}
            - { name: kafka, mountPath: /etc/polyraft/kafka, readOnly: true }
            {{- end }}
      volumes:
        - name: config
          configMap: { name: {{ include "polyraft.name" . }} }
        - name: tokens
          secret: { secretName: {{ .Values.adminTokens.secret }}, defaultMode: 0440 }
        {{- with include "polyraft.kafkaSecret" . }}
        - name: kafka
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
        - name: certs
          {{- if .Values.certificates.certManager.enabled }}
          projected:
            defaultMode: 0440
            sources:
              {{- range $at, $id := include "polyraft.ids" $ | splitList "," }}
              - secret:
                  name: {{ include "polyraft.name" $ }}-node-{{ $id }}
                  items:
                    {{- if eq $at 0 }}
                    - { key: ca.crt, path: ca.pem }
                    {{- end }}
                    - { key: tls.crt, path: node-{{ $id }}.pem }
                    - { key: tls.key, path: node-{{ $id }}.key }
              {{- end }}
          {{- else }}
          secret: { secretName: {{ .Values.certificates.secret }}, defaultMode: 0440 }
          {{- end }}
  # Deleting the release or a pod deletes no data.
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {{- include "polyraft.selector" . | nindent 10 }}
      spec:
        accessModes: {{ toJson $accessModes }}
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.persistence.size }} }
