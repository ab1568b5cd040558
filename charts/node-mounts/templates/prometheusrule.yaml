{{- if .Values.monitoring.prometheusRule }}
{{- $books := trimSuffix "/" .Values.monitoring.runbookBaseUrl }}
{{- $daemonset := printf "namespace=%q, daemonset=%q" .Release.Namespace (include "node-mounts.fullname" .) }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "node-mounts.fullname" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
    {{- with .Values.monitoring.prometheusRuleLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    - name: node-mounts
      rules:
        # The gauge is what is leaked now. The counter tells of a leak that came and went between
        # two scrapes, and "unless offset" of one that was there at an agent's first scrape.
        - alert: NodeMountLeaked
          expr: |-
            datalayer_mount_gateway_leaked > 0
            or increase(datalayer_mount_gateway_leaked_total[10m]) > 0
            or (datalayer_mount_gateway_leaked_total > 0 unless datalayer_mount_gateway_leaked_total offset 10m)
          labels:
            severity: critical
          annotations:
            summary: A mount on {{`{{ $labels.instance }}`}} would not come down
            description: Its Pod hangs in Terminating, or will. No file is lost as long as nobody deletes by hand.
            runbook_url: {{ $books }}/NodeMountLeaked.md
        - alert: NodeMountGrantsFailing
          expr: |-
            sum by (instance, node, code) (increase(datalayer_mount_gateway_failed_total[15m])) > 2
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: Grants fail on {{`{{ $labels.instance }}`}} ({{`{{ $labels.code }}`}})
            description: Sandboxes run without folders they asked for. The code says why.
            runbook_url: {{ $books }}/NodeMountGrantsFailing.md
        # From kube-state-metrics, as that of the supervisors; without it neither fires, and NodeMountAgentsAbsent does.
        - alert: NodeMountAgentNotReady
          expr: |-
            kube_daemonset_status_desired_number_scheduled{ {{- $daemonset -}} }
            - kube_daemonset_status_number_ready{ {{- $daemonset -}} } > 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "{{`{{ $value }}`}} agents of node-mounts are not ready"
            description: Nothing is mounted or taken away on their nodes. What stands stays.
            runbook_url: {{ $books }}/NodeMountAgentNotReady.md
        {{- if include "node-mounts.hasSupervisor" . }}
        {{- $supervisors := printf "namespace=%q, daemonset=%q" .Release.Namespace (printf "%s-supervisor" (include "node-mounts.fullname" .)) }}
        - alert: NodeMountSupervisorNotReady
          expr: |-
            kube_daemonset_status_desired_number_scheduled{ {{- $supervisors -}} }
            - kube_daemonset_status_number_ready{ {{- $supervisors -}} } > 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "{{`{{ $value }}`}} supervisors of node-mounts are not ready"
            description: No bucket is mounted on their nodes, and those that stood answer with errors.
            runbook_url: {{ $books }}/NodeMountSupervisorNotReady.md
        {{- end }}
        {{- if .Values.controller.enabled }}
        {{- $controller := printf "namespace=%q, deployment=%q" .Release.Namespace (include "node-mounts.controller" .) }}
        # The second line is for a Deployment that was deleted: the agents' series shows that kube-state-metrics runs.
        - alert: NodeMountControllerDown
          expr: |-
            max by (namespace, deployment) (kube_deployment_status_replicas_available{ {{- $controller -}} }) == 0
            or (absent(kube_deployment_status_replicas_available{ {{- $controller -}} })
            and on () kube_daemonset_status_number_ready{ {{- $daemonset -}} })
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: No controller of node-mounts is available
            description: PodMounts are neither granted nor revoked, their status is stale, and bucket sessions expire within an hour.
            runbook_url: {{ $books }}/NodeMountControllerDown.md
        {{- end }}
        - alert: NodeMountAgentsAbsent
          expr: absent(datalayer_mount_gateway_build_info)
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: No agent of node-mounts is scraped
            description: No agent runs, or their metrics are not collected; then a leak would go unseen.
            runbook_url: {{ $books }}/NodeMountAgentsAbsent.md
        - alert: NodeMountBridgeDisconnected
          expr: datalayer_local_csi_disconnected > 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "{{`{{ $value }}`}} bridges on {{`{{ $labels.instance }}`}} are disconnected"
            description: Reads of a person's own folder fail in the sandboxes that mount it.
            runbook_url: {{ $books }}/NodeMountBridgeDisconnected.md
{{- end }}
