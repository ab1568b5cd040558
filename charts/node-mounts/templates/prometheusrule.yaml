{{- include "node-mounts.resolveValues" . -}}
{{- if .Values.monitoring.prometheusRule }}
{{- $runbooks := trimSuffix "/" .Values.monitoring.runbookBaseUrl }}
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
        # The gauge covers current leaks, increase() a leak that cleared between two scrapes, and
        # "unless offset" a leak that occurred before an agent's first scrape.
        - alert: NodeMountLeaked
          expr: |-
            datalayer_mount_gateway_leaked > 0
            or increase(datalayer_mount_gateway_leaked_total[10m]) > 0
            or (datalayer_mount_gateway_leaked_total > 0 unless datalayer_mount_gateway_leaked_total offset 10m)
          labels:
            severity: critical
          annotations:
            summary: A mount on {{`{{ $labels.instance }}`}} could not be unmounted
            description: Its Pod is or will be stuck in Terminating. No data is lost unless files are deleted by hand.
            runbook_url: {{ $runbooks }}/NodeMountLeaked.md
        - alert: NodeMountGrantsFailing
          expr: |-
            sum by (instance, node, code) (increase(datalayer_mount_gateway_failed_total[15m])) > 2
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: Grants are failing on {{`{{ $labels.instance }}`}} ({{`{{ $labels.code }}`}})
            description: Sandboxes are running without requested mounts. The code label gives the reason.
            runbook_url: {{ $runbooks }}/NodeMountGrantsFailing.md
        # Every agent reports the same filesystem, so there is one alert per shared volume and resource.
        - alert: NodeMountSharedVolumeFillingUp
          expr: |-
            min by (namespace, volume, resource) (
              label_replace(datalayer_mount_gateway_shared_volume_free_bytes / datalayer_mount_gateway_shared_volume_size_bytes, "resource", "bytes", "", "")
              or label_replace(datalayer_mount_gateway_shared_volume_free_inodes / datalayer_mount_gateway_shared_volume_inodes, "resource", "inodes", "", "")
            ) < 0.1
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: The shared volume {{`{{ $labels.volume }} has {{ $value | humanizePercentage }} of its {{ $labels.resource }}`}} free
            description: When it is full, writes fail for all its users, and no home folder can be created on it.
            runbook_url: {{ $runbooks }}/NodeMountSharedVolumeFillingUp.md
        # The NotReady alerts need kube-state-metrics. Without it, only NodeMountAgentsAbsent
        # fires.
        - alert: NodeMountAgentNotReady
          expr: |-
            kube_daemonset_status_desired_number_scheduled{ {{- $daemonset -}} }
            - kube_daemonset_status_number_ready{ {{- $daemonset -}} } > 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "{{`{{ $value }}`}} agents of node-mounts are not ready"
            description: Grants are neither mounted nor revoked on their nodes. Existing mounts keep working.
            runbook_url: {{ $runbooks }}/NodeMountAgentNotReady.md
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
            description: Buckets and bridges cannot be mounted on their nodes, and existing ones return errors.
            runbook_url: {{ $runbooks }}/NodeMountSupervisorNotReady.md
        {{- end }}
        {{- if .Values.controller.enabled }}
        {{- $controller := printf "namespace=%q, deployment=%q" .Release.Namespace (include "node-mounts.controller" .) }}
        # absent() covers a deleted Deployment. The agents' series shows that kube-state-metrics is
        # running.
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
            description: MountBindings are neither granted nor revoked, their status is stale, and bucket sessions expire within an hour.
            runbook_url: {{ $runbooks }}/NodeMountControllerDown.md
        # Such a controller is still Ready, and serves the namespaces whose watches work.
        - alert: NodeMountControllerCacheStale
          expr: max by (namespace) (node_mounts_cache_stale_seconds) > 60
          for: 2m
          labels:
            severity: critical
          annotations:
            summary: A controller of node-mounts cannot watch a resource
            description: Deleting a MountBinding or narrowing a MountPolicy may revoke nothing. `node-mounts verify` names the resource and the namespace.
            runbook_url: {{ $runbooks }}/NodeMountControllerCacheStale.md
        - alert: NodeMountRevocationFailing
          expr: max by (namespace) (node_mounts_revocation_failing_seconds) > 120
          labels:
            severity: critical
          annotations:
            summary: A Pod keeps a mount that was revoked
            description: The API server refuses the controller's write to that Pod, which has an Event with the reason.
            runbook_url: {{ $runbooks }}/NodeMountRevocationFailing.md
        {{- end }}
        {{- if include "node-mounts.hasWorkspaces" . }}
        {{- $workspaces := printf "namespace=%q, deployment=%q" .Release.Namespace (include "node-mounts.workspaceController" .) }}
        - alert: NodeMountWorkspaceControllerDown
          expr: |-
            max by (namespace, deployment) (kube_deployment_status_replicas_available{ {{- $workspaces -}} }) == 0
            or (absent(kube_deployment_status_replicas_available{ {{- $workspaces -}} })
            and on () kube_daemonset_status_number_ready{ {{- $daemonset -}} })
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: No workspace controller of node-mounts is available
            description: New workspaces, forks, snapshots, rewinds and exports wait or fail, and the status of each Workspace is stale.
            runbook_url: {{ $runbooks }}/NodeMountWorkspaceControllerDown.md
        # The agents also know of a failing save whose Pod is gone, and need no controller to report it.
        - alert: NodeMountWorkspaceNotSaved
          expr: |-
            max by (namespace, reason) (node_mounts_workspaces{reason=~"SaveFailed|SaveOverdue|StoreUnavailable"}) > 0
            or max by (namespace, node) (datalayer_mount_gateway_workspace_unsaved_seconds) > 600
          for: 2m
          labels:
            severity: critical
          annotations:
            summary: The changes of workspaces are not being saved
            description: They exist only on their nodes, and are lost with them. Keep those nodes.
            runbook_url: {{ $runbooks }}/NodeMountWorkspaceNotSaved.md
        - alert: NodeMountWorkspaceLostChanges
          expr: max by (namespace) (node_mounts_workspaces{condition="ChangesLost"}) > 0
          labels:
            severity: warning
          annotations:
            summary: "{{`{{ $value }}`}} workspaces have continued from an earlier save"
            description: Their later changes can be recovered if their old node returns with its disk.
            runbook_url: {{ $runbooks }}/NodeMountWorkspaceLostChanges.md
        - alert: NodeMountWorkspaceDamaged
          expr: max by (namespace) (node_mounts_workspaces{reason="Damaged"}) > 0
          labels:
            severity: critical
          annotations:
            summary: "{{`{{ $value }}`}} workspaces have stored data that cannot be read"
            description: Keep the backups of the store, and the nodes that have those workspaces.
            runbook_url: {{ $runbooks }}/NodeMountWorkspaceDamaged.md
        - alert: NodeMountWorkspaceDuplicated
          expr: max by (namespace) (node_mounts_workspaces{reason="DuplicateData"}) > 0
          labels:
            severity: warning
          annotations:
            summary: Workspaces have two directories in the store
            description: They were created before their backup was restored, so their users do not see the restored files.
            runbook_url: {{ $runbooks }}/NodeMountWorkspaceDuplicated.md
        - alert: NodeMountNamespaceDataRetained
          expr: max by (namespace, reason) (node_mounts_retained_directories{reason=~"NamespaceGone|OtherNamespace"}) > 0
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "{{`{{ $value }}`}} workspaces and snapshots of deleted namespaces are retained"
            description: They stay in the store until an administrator restores or purges them.
            runbook_url: {{ $runbooks }}/NodeMountNamespaceDataRetained.md
        {{- end }}
        {{- if .Values.store.url }}
        # Few requests are made while the bucket is down, so this uses the share of failures, and not their rate.
        - alert: NodeMountStoreUnavailable
          expr: |-
            max by (namespace, pod, node) (datalayer_mount_store_available) == 0
            or sum by (namespace, pod, node) (increase(datalayer_mount_store_requests_total{result=~"error|refused"}[5m]))
              / sum by (namespace, pod, node) (increase(datalayer_mount_store_requests_total[5m])) > 0.5
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: The store proxy of {{`{{ $labels.pod }}`}} cannot use the store's bucket
            description: Workspaces and snapshots can be neither opened nor saved there. Other mounts work.
            runbook_url: {{ $runbooks }}/NodeMountStoreUnavailable.md
        {{- end }}
        - alert: NodeMountAgentsAbsent
          expr: absent(datalayer_mount_gateway_build_info)
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: No agent of node-mounts is scraped
            description: No agent is running, or their metrics are not collected. A leaked mount would go unnoticed.
            runbook_url: {{ $runbooks }}/NodeMountAgentsAbsent.md
        - alert: NodeMountBridgeDisconnected
          expr: datalayer_local_csi_disconnected > 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "{{`{{ $value }}`}} bridges on {{`{{ $labels.instance }}`}} are disconnected"
            description: Reads of a user's local folder fail in the sandboxes that mount it.
            runbook_url: {{ $runbooks }}/NodeMountBridgeDisconnected.md
{{- end }}
