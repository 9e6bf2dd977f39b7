{{- if lt (int .Values.terminationGracePeriodSeconds) (int (add .Values.preStopSeconds 15)) }}
{{- fail (printf "terminationGracePeriodSeconds = %v: must be at least preStopSeconds (%v) and 15 more, for the drain" .Values.terminationGracePeriodSeconds .Values.preStopSeconds) }}
{{- end }}
{{- if and .Values.program (.Values.kafka).enabled }}
{{- fail "kafka.enabled: only polyraft itself serves Kafka's protocol, and `program` is set" }}
{{- end }}
{{- if and .Values.program (or (.Values.tls).etcd (.Values.firstUsers).etcd) }}
{{- fail "tls.etcd and firstUsers.etcd: only polyraft itself serves etcd's protocol, and `program` is set" }}
{{- end }}
{{- $hasKafkaUser := and (.Values.kafka).enabled (.Values.firstUsers).kafka }}
{{- $hasFirstUsers := or (.Values.firstUsers).etcd $hasKafkaUser }}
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
            {{- range include "polyraft.tlsTables" . | print "TLS" | splitList " " }}
            - { name: POLYRAFT_{{ . }}__CERT, value: /etc/polyraft/certs/node-$(POLYRAFT_NODE_ID).pem }
            - { name: POLYRAFT_{{ . }}__KEY, value: /etc/polyraft/node.key }
            {{- end }}
            {{- if (.Values.tls).admin }}
            # For the commands of the hook and of `kubectl exec`.
            - { name: POLYRAFT_ADMIN, value: "https://localhost:2381" }
            - { name: POLYRAFT_ADMIN_CA_FILE, value: /etc/polyraft/certs/ca.pem }
            {{- end }}
            {{- if (.Values.firstUsers).etcd }}
            - { name: POLYRAFT_SERVER__ROOT_HASH_FILE, value: /etc/polyraft/users/etcd-root.hash }
            {{- end }}
            {{- if $hasKafkaUser }}
            - { name: POLYRAFT_SERVER__KAFKA__FIRST_USER_FILE, value: /etc/polyraft/users/kafka-admin.json }
            {{- end }}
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
            httpGet: {{ include "polyraft.probe" (list . "/livez") }}
            periodSeconds: 5
            failureThreshold: 120
            terminationGracePeriodSeconds: 30
          # A node that hangs is restarted; one that has lost its quorum is not, which would heal nothing.
          livenessProbe:
            httpGet: {{ include "polyraft.probe" (list . "/livez") }}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
            # Its hook would wait for an answer that never comes.
            terminationGracePeriodSeconds: 30
          # Clients are sent to nodes whose replicas vote and have a leader. Whether others may stop is no part of it.
          readinessProbe:
            httpGet: {{ include "polyraft.probe" (list . "/readyz") }}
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
            # Only this node's key. Kubernetes does not update such a mount, so a new key needs a restart.
            - { name: keys, mountPath: /etc/polyraft/node.key, subPathExpr: node-$(POLYRAFT_NODE_ID).key, readOnly: true }
            - { name: tokens, mountPath: /etc/polyraft/tokens, readOnly: true }
            {{- if $hasFirstUsers }}
            - { name: users, mountPath: /etc/polyraft/users, readOnly: true }
            {{- end }}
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
        {{- if $hasFirstUsers }}
        - name: users
          secret: { secretName: {{ .Values.firstUsers.secret | default "polyraft-users" | quote }}, defaultMode: 0440 }
        {{- end }}
        # Public files only.
        - name: certs
          projected:
            defaultMode: 0440
            sources:
              {{- include "polyraft.authoritySource" . | nindent 14 }}
              {{- if not .Values.certificates.certManager.enabled }}
              - secret: { name: {{ quote .Values.certificates.secret }}, items: [{ key: crl.pem, path: crl.pem }] }
              {{- end }}
              {{- include "polyraft.nodeSources" (list . "pem") | trim | nindent 14 }}
        # The pods of a StatefulSet have the same volumes. No container may mount this one whole.
        - name: keys
          projected:
            defaultMode: 0440
            sources: {{- include "polyraft.nodeSources" (list . "key") | trim | nindent 14 }}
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
