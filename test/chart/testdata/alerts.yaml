# For `promtool test rules`. What must be seen, and what must not be.
rule_files: [rules.yaml]
evaluation_interval: 1m
tests:
  - name: a mount that leaks on a running agent is critical at once, and as long as it leaks
    interval: 1m
    input_series:
      - series: datalayer_mount_gateway_leaked_total{instance="10.0.0.1:9808"}
        values: 0x10 1x60
      - series: datalayer_mount_gateway_leaked{instance="10.0.0.1:9808"}
        values: 0x10 1x30 0x30
    alert_rule_test:
      - {eval_time: 10m, alertname: NodeMountLeaked, exp_alerts: []}
      - &leaked
        eval_time: 12m
        alertname: NodeMountLeaked
        exp_alerts:
          - exp_labels: {severity: critical, instance: "10.0.0.1:9808"}
            exp_annotations: &leak
              summary: A mount on 10.0.0.1:9808 could not be unmounted
              description: Its Pod is or will be stuck in Terminating. No data is lost unless files are deleted by hand.
              runbook_url: https://books.example.org/NodeMountLeaked.md
      - {<<: *leaked, eval_time: 40m}
      - {eval_time: 55m, alertname: NodeMountLeaked, exp_alerts: []}
  - name: a leak that was over before the next scrape is told by the counter
    interval: 1m
    input_series:
      - series: datalayer_mount_gateway_leaked_total{instance="10.0.0.1:9808"}
        values: 3x10 4x60
      - series: datalayer_mount_gateway_leaked{instance="10.0.0.1:9808"}
        values: 0x70
    alert_rule_test:
      - {<<: *leaked, eval_time: 13m}
      - {eval_time: 9m, alertname: NodeMountLeaked, exp_alerts: [{exp_labels: {severity: critical, instance: "10.0.0.1:9808"}, exp_annotations: *leak}]}
      - {eval_time: 40m, alertname: NodeMountLeaked, exp_alerts: []}
  - name: a counter that appears with a leak in it, of an agent that has just started
    interval: 1m
    input_series:
      - series: datalayer_mount_gateway_leaked_total{instance="10.0.0.1:9808"}
        values: _x20 1x60
    alert_rule_test:
      - {<<: *leaked, eval_time: 22m}
      - {eval_time: 45m, alertname: NodeMountLeaked, exp_alerts: []}
  - name: an agent without a leak is quiet
    interval: 1m
    input_series:
      - series: datalayer_mount_gateway_leaked_total{instance="10.0.0.1:9808"}
        values: 0x60
      - series: datalayer_mount_gateway_leaked{instance="10.0.0.1:9808"}
        values: 0x60
    alert_rule_test:
      - {eval_time: 5m, alertname: NodeMountLeaked, exp_alerts: []}
      - {eval_time: 30m, alertname: NodeMountLeaked, exp_alerts: []}
  - name: a grant or two that fail warn of nothing
    interval: 1m
    input_series:
      - series: datalayer_mount_gateway_failed_total{instance="10.0.0.1:9808", code="NODE_MOUNT_GATEWAY_MOUNT_FAILED"}
        values: 0x20 1x2 2x60
    alert_rule_test:
      - {eval_time: 28m, alertname: NodeMountGrantsFailing, exp_alerts: []}
      - {eval_time: 33m, alertname: NodeMountGrantsFailing, exp_alerts: []}
  - name: repeated failures warn, by their code
    interval: 1m
    input_series:
      - series: datalayer_mount_gateway_failed_total{instance="10.0.0.1:9808", code="NODE_MOUNT_GATEWAY_INVALID_SOURCE"}
        values: 0x5 1+1x60
    alert_rule_test:
      - {eval_time: 8m, alertname: NodeMountGrantsFailing, exp_alerts: []}
      - eval_time: 25m
        alertname: NodeMountGrantsFailing
        exp_alerts:
          - exp_labels: {severity: warning, instance: "10.0.0.1:9808", code: NODE_MOUNT_GATEWAY_INVALID_SOURCE}
            exp_annotations:
              summary: Grants are failing on 10.0.0.1:9808 (NODE_MOUNT_GATEWAY_INVALID_SOURCE)
              description: Sandboxes are running without requested mounts. The code label gives the reason.
              runbook_url: https://books.example.org/NodeMountGrantsFailing.md
  - name: agents that are not ready for ten minutes, in their namespace and under their name
    interval: 1m
    input_series:
      - series: kube_daemonset_status_desired_number_scheduled{namespace="datalayer-system", daemonset="datalayer-node-mounts"}
        values: 5x60
      - series: kube_daemonset_status_number_ready{namespace="datalayer-system", daemonset="datalayer-node-mounts"}
        values: 5x5 3x60
      - series: kube_daemonset_status_desired_number_scheduled{namespace="other", daemonset="other"}
        values: 5x60
      - series: kube_daemonset_status_number_ready{namespace="other", daemonset="other"}
        values: 0x60
      - series: datalayer_mount_gateway_build_info{instance="10.0.0.1:9808"}
        values: 1x60
    alert_rule_test:
      - {eval_time: 10m, alertname: NodeMountAgentNotReady, exp_alerts: []}
      - eval_time: 20m
        alertname: NodeMountAgentNotReady
        exp_alerts:
          - exp_labels: {severity: warning, namespace: datalayer-system, daemonset: datalayer-node-mounts}
            exp_annotations:
              summary: "2 agents of node-mounts are not ready"
              description: Grants are neither mounted nor revoked on their nodes. Existing mounts keep working.
              runbook_url: https://books.example.org/NodeMountAgentNotReady.md
      - {eval_time: 20m, alertname: NodeMountAgentsAbsent, exp_alerts: []}
  - name: a supervisor that is not ready for five minutes, and agents that are
    interval: 1m
    input_series:
      - series: kube_daemonset_status_desired_number_scheduled{namespace="datalayer-system", daemonset="datalayer-node-mounts-supervisor"}
        values: 5x60
      - series: kube_daemonset_status_number_ready{namespace="datalayer-system", daemonset="datalayer-node-mounts-supervisor"}
        values: 5x5 4x60
      - series: kube_daemonset_status_desired_number_scheduled{namespace="datalayer-system", daemonset="datalayer-node-mounts"}
        values: 5x60
      - series: kube_daemonset_status_number_ready{namespace="datalayer-system", daemonset="datalayer-node-mounts"}
        values: 5x60
    alert_rule_test:
      - {eval_time: 10m, alertname: NodeMountSupervisorNotReady, exp_alerts: []}
      - eval_time: 12m
        alertname: NodeMountSupervisorNotReady
        exp_alerts:
          - exp_labels: {severity: warning, namespace: datalayer-system, daemonset: datalayer-node-mounts-supervisor}
            exp_annotations:
              summary: "1 supervisors of node-mounts are not ready"
              description: Buckets and bridges cannot be mounted on their nodes, and existing ones return errors.
              runbook_url: https://books.example.org/NodeMountSupervisorNotReady.md
      - {eval_time: 20m, alertname: NodeMountAgentNotReady, exp_alerts: []}
  - name: a store proxy whose probe fails, one whose requests fail, and one with a rare error
    interval: 1m
    input_series:
      - {series: 'datalayer_mount_store_available{pod="refusing"}', values: 0x30}
      - {series: 'datalayer_mount_store_available{pod="failing"}', values: 1x30}
      - {series: 'datalayer_mount_store_requests_total{pod="failing", result="error"}', values: 0+2x30}
      - {series: 'datalayer_mount_store_requests_total{pod="failing", result="ok"}', values: 100x30}
      - {series: 'datalayer_mount_store_available{pod="working"}', values: 1x30}
      - {series: 'datalayer_mount_store_requests_total{pod="working", result="error"}', values: 0+1x30}
      - {series: 'datalayer_mount_store_requests_total{pod="working", result="ok"}', values: 0+100x30}
    alert_rule_test:
      - {eval_time: 9m, alertname: NodeMountStoreUnavailable, exp_alerts: []}
      - eval_time: 15m
        alertname: NodeMountStoreUnavailable
        exp_alerts:
          - exp_labels: {severity: warning, pod: refusing}
            exp_annotations:
              summary: The store proxy of refusing cannot use the store's bucket
              description: Workspaces and snapshots can be neither opened nor saved there. Other mounts work.
              runbook_url: https://books.example.org/NodeMountStoreUnavailable.md
          - exp_labels: {severity: warning, pod: failing}
            exp_annotations:
              summary: The store proxy of failing cannot use the store's bucket
              description: Workspaces and snapshots can be neither opened nor saved there. Other mounts work.
              runbook_url: https://books.example.org/NodeMountStoreUnavailable.md
  - name: no controller is available for five minutes
    interval: 1m
    input_series:
      - series: kube_deployment_status_replicas_available{namespace="datalayer-system", deployment="datalayer-node-mounts-controller"}
        values: 1x5 0x60
      - series: kube_daemonset_status_number_ready{namespace="datalayer-system", daemonset="datalayer-node-mounts"}
        values: 5x60
    alert_rule_test:
      - {eval_time: 10m, alertname: NodeMountControllerDown, exp_alerts: []}
      - eval_time: 12m
        alertname: NodeMountControllerDown
        exp_alerts:
          - exp_labels: {severity: critical, namespace: datalayer-system, deployment: datalayer-node-mounts-controller}
            exp_annotations:
              summary: No controller of node-mounts is available
              description: MountBindings are neither granted nor revoked, their status is stale, and bucket sessions expire within an hour.
              runbook_url: https://books.example.org/NodeMountControllerDown.md
  - name: the controller's Deployment is deleted
    interval: 1m
    input_series:
      - series: kube_deployment_status_replicas_available{namespace="datalayer-system", deployment="datalayer-node-mounts-controller"}
        values: 1x5 stale
      - series: kube_daemonset_status_number_ready{namespace="datalayer-system", daemonset="datalayer-node-mounts"}
        values: 5x60
    alert_rule_test:
      - {eval_time: 10m, alertname: NodeMountControllerDown, exp_alerts: []}
      - eval_time: 12m
        alertname: NodeMountControllerDown
        exp_alerts:
          - exp_labels: {severity: critical, namespace: datalayer-system, deployment: datalayer-node-mounts-controller}
            exp_annotations:
              summary: No controller of node-mounts is available
              description: MountBindings are neither granted nor revoked, their status is stale, and bucket sessions expire within an hour.
              runbook_url: https://books.example.org/NodeMountControllerDown.md
  - name: one of two controllers is down
    interval: 1m
    input_series:
      - series: kube_deployment_status_replicas_available{namespace="datalayer-system", deployment="datalayer-node-mounts-controller"}
        values: 2x5 1x60
      - series: kube_daemonset_status_number_ready{namespace="datalayer-system", daemonset="datalayer-node-mounts"}
        values: 5x60
    alert_rule_test:
      - {eval_time: 10m, alertname: NodeMountControllerDown, exp_alerts: []}
      - {eval_time: 30m, alertname: NodeMountControllerDown, exp_alerts: []}
  - name: kube-state-metrics is down, not the controller
    interval: 1m
    input_series:
      - series: kube_deployment_status_replicas_available{namespace="datalayer-system", deployment="datalayer-node-mounts-controller"}
        values: 1x5 stale
      - series: kube_daemonset_status_number_ready{namespace="datalayer-system", daemonset="datalayer-node-mounts"}
        values: 5x5 stale
    alert_rule_test:
      - {eval_time: 10m, alertname: NodeMountControllerDown, exp_alerts: []}
      - {eval_time: 30m, alertname: NodeMountControllerDown, exp_alerts: []}
  - name: no workspace controller is available for five minutes
    interval: 1m
    input_series:
      - series: kube_deployment_status_replicas_available{namespace="datalayer-system", deployment="datalayer-node-mounts-workspaces"}
        values: 1x5 0x60
      - series: kube_daemonset_status_number_ready{namespace="datalayer-system", daemonset="datalayer-node-mounts"}
        values: 5x60
    alert_rule_test:
      - {eval_time: 10m, alertname: NodeMountWorkspaceControllerDown, exp_alerts: []}
      - eval_time: 12m
        alertname: NodeMountWorkspaceControllerDown
        exp_alerts:
          - exp_labels: {severity: critical, namespace: datalayer-system, deployment: datalayer-node-mounts-workspaces}
            exp_annotations:
              summary: No workspace controller of node-mounts is available
              description: New workspaces, forks, snapshots, rewinds and exports wait or fail, and the status of each Workspace is stale.
              runbook_url: https://books.example.org/NodeMountWorkspaceControllerDown.md
  - name: nobody is scraped
    interval: 1m
    input_series:
      - series: datalayer_mount_gateway_build_info{instance="10.0.0.1:9808"}
        values: 1x5
    alert_rule_test:
      - {eval_time: 8m, alertname: NodeMountAgentsAbsent, exp_alerts: []}
      - eval_time: 30m
        alertname: NodeMountAgentsAbsent
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: No agent of node-mounts is scraped
              description: No agent is running, or their metrics are not collected. A leaked mount would go unnoticed.
              runbook_url: https://books.example.org/NodeMountAgentsAbsent.md
  - name: a bridge that is away for ten minutes, and one that comes back
    interval: 1m
    input_series:
      - series: datalayer_local_csi_disconnected{instance="10.0.0.1:9808"}
        values: 1x60
      - series: datalayer_local_csi_disconnected{instance="10.0.0.2:9808"}
        values: 1x8 0x60
    alert_rule_test:
      - {eval_time: 9m, alertname: NodeMountBridgeDisconnected, exp_alerts: []}
      - eval_time: 11m
        alertname: NodeMountBridgeDisconnected
        exp_alerts:
          - exp_labels: {severity: warning, instance: "10.0.0.1:9808"}
            exp_annotations:
              summary: "1 bridges on 10.0.0.1:9808 are disconnected"
              description: Reads of a user's local folder fail in the sandboxes that mount it.
              runbook_url: https://books.example.org/NodeMountBridgeDisconnected.md
  - name: a shared volume that is low on bytes or inodes warns once for all agents
    interval: 1m
    input_series:
      - {series: 'datalayer_mount_gateway_shared_volume_size_bytes{instance="a", volume="default"}', values: 1000x60}
      - {series: 'datalayer_mount_gateway_shared_volume_free_bytes{instance="a", volume="default"}', values: 100x10 50x20 500x30}
      - {series: 'datalayer_mount_gateway_shared_volume_size_bytes{instance="b", volume="default"}', values: 1000x60}
      - {series: 'datalayer_mount_gateway_shared_volume_free_bytes{instance="b", volume="default"}', values: 100x10 60x20 500x30}
      - {series: 'datalayer_mount_gateway_shared_volume_size_bytes{instance="a", volume="shard-2"}', values: 1000x60}
      - {series: 'datalayer_mount_gateway_shared_volume_free_bytes{instance="a", volume="shard-2"}', values: 900x60}
      - {series: 'datalayer_mount_gateway_shared_volume_inodes{instance="a", volume="shard-2"}', values: 1000x60}
      - {series: 'datalayer_mount_gateway_shared_volume_free_inodes{instance="a", volume="shard-2"}', values: 900x40 0x20}
    alert_rule_test:
      - {eval_time: 13m, alertname: NodeMountSharedVolumeFillingUp, exp_alerts: []}
      - eval_time: 20m
        alertname: NodeMountSharedVolumeFillingUp
        exp_alerts:
          - exp_labels: {severity: warning, volume: default, resource: bytes}
            exp_annotations:
              summary: The shared volume default has 5% of its bytes free
              description: When it is full, writes fail for all its users, and no home folder can be created on it.
              runbook_url: https://books.example.org/NodeMountSharedVolumeFillingUp.md
      - {eval_time: 38m, alertname: NodeMountSharedVolumeFillingUp, exp_alerts: []}
      - eval_time: 50m
        alertname: NodeMountSharedVolumeFillingUp
        exp_alerts:
          - exp_labels: {severity: warning, volume: shard-2, resource: inodes}
            exp_annotations:
              summary: The shared volume shard-2 has 0% of its inodes free
              description: When it is full, writes fail for all its users, and no home folder can be created on it.
              runbook_url: https://books.example.org/NodeMountSharedVolumeFillingUp.md
  - name: damage fires once it is certain
    interval: 1m
    input_series:
      - {series: 'node_mounts_workspaces{instance="a", condition="Damaged", reason="InProgress"}', values: 1x4 stale}
      - {series: 'node_mounts_workspaces{instance="a", condition="Damaged", reason="Damaged"}', values: _x5 1x5}
    alert_rule_test:
      - {eval_time: 3m, alertname: NodeMountWorkspaceDamaged, exp_alerts: []}
      - eval_time: 7m
        alertname: NodeMountWorkspaceDamaged
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: 1 workspaces have stored data that cannot be read
              description: Keep the backups of the store, and the nodes that have those workspaces.
              runbook_url: https://books.example.org/NodeMountWorkspaceDamaged.md
  - name: data that waits for an administrator fires, and ordinary retained data does not
    interval: 1m
    input_series:
      - {series: 'node_mounts_retained_directories{instance="a", reason="Deleted"}', values: 9x30}
      - {series: 'node_mounts_retained_directories{instance="a", reason="NamespaceGone"}', values: 0x5 2x25}
      - {series: 'node_mounts_workspaces{instance="a", condition="DuplicateData", reason="DuplicateData"}', values: _x5 1x25}
    alert_rule_test:
      - {eval_time: 18m, alertname: NodeMountNamespaceDataRetained, exp_alerts: []}
      - eval_time: 25m
        alertname: NodeMountNamespaceDataRetained
        exp_alerts:
          - exp_labels: {severity: warning, reason: NamespaceGone}
            exp_annotations:
              summary: 2 workspaces and snapshots of deleted namespaces are retained
              description: They stay in the store until an administrator restores or purges them.
              runbook_url: https://books.example.org/NodeMountNamespaceDataRetained.md
      - {eval_time: 3m, alertname: NodeMountWorkspaceDuplicated, exp_alerts: []}
      - eval_time: 7m
        alertname: NodeMountWorkspaceDuplicated
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Workspaces have two directories in the store
              description: They were created before their backup was restored, so their users do not see the restored files.
              runbook_url: https://books.example.org/NodeMountWorkspaceDuplicated.md
  - name: unsaved workspaces and lost changes fire once for all replicas
    interval: 1m
    input_series:
      - {series: 'node_mounts_workspaces{instance="a", condition="Saved", reason="Stored"}', values: 9x30}
      - {series: 'node_mounts_workspaces{instance="a", condition="Saved", reason="SaveOverdue"}', values: _x5 1x5 stale}
      - {series: 'node_mounts_workspaces{instance="b", condition="Saved", reason="SaveOverdue"}', values: _x5 1x5 stale}
      - {series: 'node_mounts_workspaces{instance="a", condition="ChangesLost", reason="ChangesLost"}', values: _x12 2x5}
      - {series: 'datalayer_mount_gateway_workspace_unsaved_seconds{instance="n", node="n"}', values: 0x10 0+60x20}
    alert_rule_test:
      - {eval_time: 4m, alertname: NodeMountWorkspaceNotSaved, exp_alerts: []}
      - eval_time: 9m
        alertname: NodeMountWorkspaceNotSaved
        exp_alerts:
          - exp_labels: {severity: critical, reason: SaveOverdue}
            exp_annotations: &unsaved
              summary: The changes of workspaces are not being saved
              description: They exist only on their nodes, and are lost with them. Keep those nodes.
              runbook_url: https://books.example.org/NodeMountWorkspaceNotSaved.md
      - {eval_time: 15m, alertname: NodeMountWorkspaceNotSaved, exp_alerts: []}
      - {eval_time: 28m, alertname: NodeMountWorkspaceNotSaved, exp_alerts: [{exp_labels: {severity: critical, node: "n"}, exp_annotations: *unsaved}]}
      - {eval_time: 9m, alertname: NodeMountWorkspaceLostChanges, exp_alerts: []}
      - eval_time: 13m
        alertname: NodeMountWorkspaceLostChanges
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: 2 workspaces have continued from an earlier save
              description: Their later changes can be recovered if their old node returns with its disk.
              runbook_url: https://books.example.org/NodeMountWorkspaceLostChanges.md
  - name: a watch fails while an API server restarts, and another one for good
    interval: 1m
    input_series:
      - {series: 'node_mounts_cache_stale_seconds{instance="a", resource="pods"}', values: 0 30 90 0x20}
      - {series: 'node_mounts_cache_stale_seconds{instance="a", resource="mountbindings"}', values: 0x5 30+60x10 0x5}
      - {series: 'node_mounts_cache_stale_seconds{instance="standby", resource="mountbindings"}', values: 0x25}
    alert_rule_test:
      - {eval_time: 4m, alertname: NodeMountControllerCacheStale, exp_alerts: []}
      - eval_time: 10m
        alertname: NodeMountControllerCacheStale
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: A controller of node-mounts cannot watch a resource
              description: Deleting a MountBinding or narrowing a MountPolicy may revoke nothing. `node-mounts verify` names the resource and the namespace.
              runbook_url: https://books.example.org/NodeMountControllerCacheStale.md
      - {eval_time: 19m, alertname: NodeMountControllerCacheStale, exp_alerts: []}
  - name: a revocation fails briefly, and another one for good
    interval: 1m
    input_series:
      - {series: 'node_mounts_revocation_failing_seconds{instance="a"}', values: 0 50 0 30+60x5}
    alert_rule_test:
      - {eval_time: 1m, alertname: NodeMountRevocationFailing, exp_alerts: []}
      - eval_time: 6m
        alertname: NodeMountRevocationFailing
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: A Pod keeps a mount that was revoked
              description: The API server refuses the controller's write to that Pod, which has an Event with the reason.
              runbook_url: https://books.example.org/NodeMountRevocationFailing.md
