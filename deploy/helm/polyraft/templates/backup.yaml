{{- if (.Values.backup).claim }}
{{- $role := "operate" }}
{{- if or .Values.adminTokens.strict (has "backup" .Values.adminTokens.roles) }}
{{- $role = "backup" }}
{{- end }}
{{- if not (has $role .Values.adminTokens.roles) }}
{{- fail (printf "backup.claim = %q: needs the role %s in adminTokens.roles" .Values.backup.claim $role) }}
{{- end }}
{{- $host := include "polyraft.peersHost" . }}
{{- /* A certificate of `polyraft init` has its pod's name, and no Service's. A cluster that shrinks keeps its last node. */ -}}
{{- if and (.Values.tls).admin (not .Values.certificates.certManager.enabled) }}
{{- $host = include "polyraft.host" (list . (include "polyraft.ids" . | splitList "," | last)) }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "polyraft.name" . }}-backup
  labels: {{- include "polyraft.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | default "17 3 * * *" | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A repetition goes on with the groups that are left.
      backoffLimit: 2
      activeDeadlineSeconds: 43200
      template:
        metadata:
          labels: {{- include "polyraft.backupSelector" . | nindent 12 }}
        spec:
          restartPolicy: Never
          serviceAccountName: {{ include "polyraft.name" . }}
          automountServiceAccountToken: false
          enableServiceLinks: false
          {{- with .Values.imagePullSecrets }}
          imagePullSecrets: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.nodeSelector }}
          nodeSelector: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.tolerations }}
          tolerations: {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: backup
              image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              {{- if $.Values.program }}
              command: [/usr/local/bin/polyraft]
              {{- end }}
              args: [cluster, backup, /backups, --token-file, /etc/polyraft/tokens/{{ $role }},
                --keep, "{{ int64 (.Values.backup.keep | default 7) }}", --rate, {{ .Values.backup.rate | default "32MiB" | quote }},
                {{- if (.Values.tls).admin }}
                --ca-file, /etc/polyraft/certs/ca.pem,
                {{- end }}
                --admin, "{{ if (.Values.tls).admin }}https://{{ end }}{{ $host }}:2381"]
              resources:
                requests: { cpu: 100m, memory: 192Mi }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: backups, mountPath: /backups }
                - { name: tokens, mountPath: /etc/polyraft/tokens, readOnly: true }
                {{- if (.Values.tls).admin }}
                - { name: authority, mountPath: /etc/polyraft/certs, readOnly: true }
                {{- end }}
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: {{ .Values.backup.claim | quote }} }
            - name: tokens
              secret:
                secretName: {{ .Values.adminTokens.secret }}
                defaultMode: 0440
                items: [{ key: {{ $role }}, path: {{ $role }} }]
            {{- if (.Values.tls).admin }}
            - name: authority
              projected:
                sources: {{- include "polyraft.authoritySource" . | nindent 18 }}
            {{- end }}
{{- end }}
