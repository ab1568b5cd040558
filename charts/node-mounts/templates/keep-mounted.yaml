{{- include "node-mounts.resolveValues" . -}}
{{- if .Values.sharedVolume.keepMounted }}
{{- /* One DaemonSet per claim: with OnDelete, running Pods would not get a claim that is added later. */}}
{{- $components := dict "keep-mounted" .Values.sharedVolume.claimName }}
{{- range $name, $claim := include "node-mounts.extraClaims" . | fromJson }}
{{- $_ := set $components (printf "keep-mounted-%s" $name) $claim }}
{{- end }}
{{- range $component, $claim := $components }}
{{- with $ }}
---
# Some CSI drivers serve the claim from a process that runs only while a Pod on the node uses the
# claim. Replacing the agent would stop that process and break every grant, so this Pod keeps the
# claim in use. OnDelete: it must not roll together with the agents.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "node-mounts.fullname" . }}-{{ $component }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
    app.kubernetes.io/component: {{ $component }}
spec:
  selector:
    matchLabels:
      {{- include "node-mounts.selector" . | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
  updateStrategy:
    type: OnDelete
  template:
    metadata:
      labels:
        {{- include "node-mounts.selector" . | nindent 8 }}
        app.kubernetes.io/component: {{ $component }}
      annotations:
        {{- include "node-mounts.outliveTenants" . | nindent 8 }}
    spec:
      {{- include "node-mounts.placement" . | trim | nindent 6 }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 5
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: sleep
          image: {{ include "node-mounts.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          terminationMessagePolicy: FallbackToLogsOnError
          # As PID 1, a bare sleep would ignore SIGTERM.
          command: [/bin/sh, -c, "trap 'exit 0' TERM INT; while :; do sleep 86400 & wait $!; done"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 1m
              memory: 8Mi
            limits:
              memory: 32Mi
          volumeMounts:
            - name: shared
              mountPath: /claim
              readOnly: true
      volumes:
        - name: shared
          persistentVolumeClaim:
            claimName: {{ $claim | quote }}
{{- end }}
{{- end }}
{{- end }}
