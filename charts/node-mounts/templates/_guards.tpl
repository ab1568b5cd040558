{{- /*
Checks against the live cluster, included by daemonset.yaml. `lookup` finds nothing without a cluster. The agent
(internal/node/agentcmd/layout.go) and the admission policy FULLNAME-one-release then refuse the same changes.
*/ -}}
{{- define "node-mounts.guard" -}}
{{- $new := include "node-mounts.agentConfig" . | fromYaml -}}
{{- range and (include "node-mounts.hasCluster" .) (include "node-mounts.namespaces" . | fromJsonArray) | default list -}}
{{- if not (lookup "v1" "Namespace" "" .) -}}
{{- fail (printf "the served namespace %s does not exist: create it, or change the value namespaces" .) -}}
{{- end -}}
{{- end -}}
{{- include "node-mounts.guardOtherReleases" (list . $new) -}}
{{- /* Agents that are not ready do not count, so that the values that broke them can always be corrected. */ -}}
{{- $nodesByConfig := dict -}}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items -}}
{{- $config := dig "metadata" "annotations" (include "node-mounts.configAnnotation" $) "" . -}}
{{- $node := .spec.nodeName -}}
{{- if and $config (eq (dig "metadata" "labels" "app.kubernetes.io/instance" "" .) $.Release.Name) -}}
{{- range .status.conditions -}}
{{- if and (eq .type "Ready") (eq .status "True") -}}
{{- $_ := set $nodesByConfig $config (set (get $nodesByConfig $config | default dict) $node true) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range $config, $nodes := $nodesByConfig -}}
{{- include "node-mounts.guardMounts" (list (fromYaml $config) $new $nodes $) -}}
{{- end -}}
{{- /* Stored data counts even if no agent is ready. The DaemonSet names the store that was chosen last. */ -}}
{{- $installed := lookup "apps/v1" "DaemonSet" .Release.Namespace (include "node-mounts.fullname" .) -}}
{{- with dig "spec" "template" "metadata" "annotations" (include "node-mounts.configAnnotation" .) "" $installed | fromYaml -}}
{{- include "node-mounts.guardStoredData" (list . $new $) -}}
{{- end -}}
{{- end -}}

{{- /* "true" if the chart is rendered for a live cluster, otherwise empty. */ -}}
{{- define "node-mounts.hasCluster" -}}
{{- if lookup "v1" "Namespace" "" "kube-system" -}}true{{- end -}}
{{- end -}}

{{- /*
A state directory and an annotation prefix belong to one DaemonSet of agents. Takes `list . CONFIG`. Only namespaces that a
release's cluster-scoped policies name are searched, so that a tenant's look-alike cannot block upgrades.
*/ -}}
{{- define "node-mounts.guardOtherReleases" -}}
{{- $root := first . -}}
{{- $new := last . -}}
{{- $namespaces := list $root.Release.Namespace -}}
{{- range and (include "node-mounts.hasPolicies" $root) (lookup "admissionregistration.k8s.io/v1" "ValidatingAdmissionPolicy" "" "").items | default list -}}
{{- $namespaces = append $namespaces (dig "metadata" "labels" "mounts.datalayer.io/release-namespace" "" .) -}}
{{- end -}}
{{- range $namespace := $namespaces | compact | uniq -}}
{{- range (lookup "apps/v1" "DaemonSet" $namespace "").items -}}
{{- $name := printf "%s/%s" $namespace .metadata.name -}}
{{- with dig "spec" "template" "metadata" "annotations" (include "node-mounts.configAnnotation" $root) "" . | fromYaml -}}
{{- $samePrefix := eq .pods.annotationPrefix $new.pods.annotationPrefix -}}
{{- if eq $name (printf "%s/%s" $root.Release.Namespace (include "node-mounts.fullname" $root)) -}}
{{- if not $samePrefix -}}
{{- fail (printf "pods.annotationPrefix cannot change from %s, because the admission policies would stop guarding the annotations that the old agents still obey: uninstall first" .pods.annotationPrefix) -}}
{{- end -}}
{{- else if or $samePrefix (eq .agent.root $new.agent.root) -}}
{{- fail (printf "the agents of the DaemonSet %s already use %s: give a second release its own agent.root and pods.annotationPrefix; to rename a release's objects, uninstall it first" $name (ternary "agent.root" "pods.annotationPrefix" (eq .agent.root $new.agent.root))) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* Refuses a change of configuration that would strand a mount. Takes `list OLD NEW NODES .`. */ -}}
{{- define "node-mounts.guardMounts" -}}
{{- $old := index . 0 -}}
{{- $new := index . 1 -}}
{{- $nodes := index . 2 -}}
{{- $all := "" -}}
{{- range list (list "agent" "root") (list "agent" "kubeletDir") (list "pods" "volumeName") -}}
{{- if ne (index $old (first .) (last .)) (index $new (first .) (last .)) -}}
{{- $all = printf "changing %s from %s" (join "." .) (index $old (first .) (last .)) -}}
{{- end -}}
{{- end -}}
{{- if and $old.nodeMountGateway.enabled (not $new.nodeMountGateway.enabled) -}}{{- $all = "turning nodeMountGateway.enabled off" -}}{{- end -}}
{{- $inline := "" -}}
{{- if ne $old.agent.kubeletDir $new.agent.kubeletDir -}}{{- $inline = print "changing agent.kubeletDir from " $old.agent.kubeletDir -}}{{- end -}}
{{- if and $new.driver.gatewayOnly (not $old.driver.gatewayOnly) -}}{{- $inline = "turning driver.gatewayOnly on" -}}{{- end -}}
{{- $stranded := dict -}}
{{- if or $all $inline (ne (toJson (pick $old "namespaces" "sharedVolume")) (toJson (pick $new "namespaces" "sharedVolume"))) -}}
{{- range $old.namespaces -}}
{{- range $pod := (lookup "v1" "Pod" (trimAll "*" .) "").items -}}
{{- if and (get $nodes (dig "spec" "nodeName" "" $pod)) (not (has $pod.status.phase (list "Succeeded" "Failed"))) -}}
{{- $name := printf "%s/%s" $pod.metadata.namespace $pod.metadata.name -}}
{{- range $pod.spec.volumes -}}
{{- if and $inline (eq (dig "csi" "driver" "" .) "local.csi.datalayer.io") -}}{{- $_ := set $stranded $name $inline -}}{{- end -}}
{{- end -}}
{{- with and $old.nodeMountGateway.enabled (include "node-mounts.strandsGrant" (list $old $new $all $pod.metadata)) -}}
{{- $_ := set $stranded $name . -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- with keys $stranded | sortAlpha -}}
{{- fail (printf "%s would strand the mounts of %d Pod(s), such as %s: keep the value (--reset-then-reuse-values does), or first revoke the mounts and discard the copies (`node-mounts status -A` lists them), or delete the Pods" (get $stranded (first .)) (len .) (first .)) -}}
{{- end -}}
{{- include "node-mounts.guardWorkspaces" (append . $all) -}}
{{- end -}}

{{- /*
The change that gives a release another store without raising store.generation, or empty. Takes `list OLD NEW`. It must
match agentconfig's Config.KeepsStore.
*/ -}}
{{- define "node-mounts.storeMove" -}}
{{- $old := include "node-mounts.store" (first .) -}}
{{- $new := include "node-mounts.store" (last .) -}}
{{- $oldIdentity := include "node-mounts.storeIdentity" $old -}}
{{- $isSame := has $oldIdentity (list (include "node-mounts.storeIdentity" $new) (include "node-mounts.storeAlias" (last .))) -}}
{{- $isReplaced := gt (int (last .).store.generation) (int ((first .).store).generation) -}}
{{- $change := printf "changing %s from %s" (ternary "store.url" "sharedVolume.claimName" (contains "://" $old)) $old -}}
{{- if eq (include "node-mounts.storeLocation" $old) (include "node-mounts.storeLocation" $new) -}}
{{- $change = printf "%s to another endpoint (if both lead to the same data, set store.sameAs to that old URL)" $change -}}
{{- else if and (contains "://" $new) (not (contains "://" $old)) -}}
{{- $change = printf "replacing the store on the claim %s with store.url" $old -}}
{{- end -}}
{{- if and $old (not $isSame) (not $isReplaced) -}}{{- $change -}}{{- end -}}
{{- end -}}

{{- /* How to confirm a change of the store. Takes the old configuration. */ -}}
{{- define "node-mounts.storeMoveRemedy" -}}
unmount all workspaces and copy the store (docs/reference/recovery.md#change-the-store) or, if it is lost, leave them mounted and copy its backup (docs/reference/recovery.md#replace-a-lost-store), and then also set store.generation to {{ add1 (.store).generation }}
{{- end -}}

{{- /*
Refuses a change that would keep a node from saving a workspace, whose Pod may be gone. Takes
`list OLD NEW NODES . CHANGE`, where CHANGE affects all Pods.
*/ -}}
{{- define "node-mounts.guardWorkspaces" -}}
{{- $old := index . 0 -}}
{{- $new := index . 1 -}}
{{- $nodes := index . 2 -}}
{{- $root := index . 3 -}}
{{- $storeMove := include "node-mounts.storeMove" (list $old $new) -}}
{{- $all := $storeMove | default (index . 4) -}}
{{- if not (include "node-mounts.hasWorkspaces" $root) -}}{{- $all = "turning copyOnWrite.enabled, controller.enabled or the store off" -}}{{- end -}}
{{- if and (include "node-mounts.store" $old) (lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "workspaces.mounts.datalayer.io") -}}
{{- range $old.namespaces -}}
{{- /* An ordinary upgrade must not read the Workspaces, of which there may be 100,000. */ -}}
{{- $staysServed := or (has "*" $new.namespaces) (has . $new.namespaces) -}}
{{- range and (or $all (not $staysServed)) (lookup "mounts.datalayer.io/v1alpha1" "Workspace" (trimAll "*" .) "").items | default list -}}
{{- $name := printf "%s/%s" .metadata.namespace .metadata.name -}}
{{- $change := $all -}}
{{- if not (or (has "*" $new.namespaces) (has .metadata.namespace $new.namespaces)) -}}{{- $change = printf "removing %s from namespaces" .metadata.namespace -}}{{- end -}}
{{- if and $change (get $nodes (dig "status" "nodeName" "" .)) -}}
{{- $remedy := "first unmount all workspaces, and wait until `kubectl get workspaces -A` shows no Pod" -}}
{{- if eq $change $storeMove -}}{{- $remedy = include "node-mounts.storeMoveRemedy" $old -}}{{- end -}}
{{- fail (printf "%s would strand the changes of the Workspace %s on the node %s: keep the value (--reset-then-reuse-values does), or %s" $change $name .status.nodeName $remedy) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* Refuses to leave data behind in the old store, or to return to an earlier generation. Takes `list OLD NEW .`. */ -}}
{{- define "node-mounts.guardStoredData" -}}
{{- $old := index . 0 -}}
{{- $new := index . 1 -}}
{{- $root := index . 2 -}}
{{- $generation := int ($old.store).generation -}}
{{- if lt (int $new.store.generation) $generation -}}
{{- fail (printf "store.generation cannot be lowered from %d: keep the value (--reset-then-reuse-values does), or raise it to replace the store again" $generation) -}}
{{- end -}}
{{- with $change := include "node-mounts.storeMove" (list $old $new) -}}
{{- with include "node-mounts.firstStoredObject" (append $old.namespaces $root.Release.Namespace) -}}
{{- fail (printf "%s would leave the %s behind: keep the value (--reset-then-reuse-values does), or %s" $change . (include "node-mounts.storeMoveRemedy" $old)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* The kind and name of an object that has data in the store, or empty. Takes a list of namespaces. */ -}}
{{- define "node-mounts.firstStoredObject" -}}
{{- $namespaces := . -}}
{{- $found := "" -}}
{{- range list (list "Workspace" "workspaces") (list "MountSnapshot" "mountsnapshots") (list "RetainedData" "retaineddata") -}}
{{- $kind := first . -}}
{{- if and (not $found) (lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" (print (last .) ".mounts.datalayer.io")) -}}
{{- range $namespaces -}}
{{- range (lookup "mounts.datalayer.io/v1alpha1" $kind (trimAll "*" .) "").items -}}
{{- /* An object that was restored from a backup has only the annotation. */ -}}
{{- if or (.status).size (.status).storeID (.data).storeID (dig "metadata" "annotations" "mounts.datalayer.io/store-id" "" .) -}}
{{- $found = $found | default (printf "%s %s/%s" $kind .metadata.namespace .metadata.name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $found -}}
{{- end -}}

{{- /*
The change that would strand a Pod's granted mounts, or empty. Takes `list OLD NEW CHANGE METADATA`, where CHANGE affects
all Pods. The annotations may hold any text, which must not break the template.
*/ -}}
{{- define "node-mounts.strandsGrant" -}}
{{- $old := index . 0 -}}
{{- $new := index . 1 -}}
{{- $change := index . 2 -}}
{{- $pod := index . 3 -}}
{{- if not (or (has "*" $new.namespaces) (has $pod.namespace $new.namespaces)) -}}
{{- $change = printf "removing %s from namespaces" $pod.namespace -}}
{{- end -}}
{{- $key := printf "%s/node-mount-gateway" $old.pods.annotationPrefix -}}
{{- $status := dig "annotations" (print $key "-ready") "" $pod | fromJson -}}
{{- $grant := dig "annotations" (print $key "-mounts") "" $pod -}}
{{- $entries := (fromJson $grant).mounts -}}
{{- /* An unmounted copy counts as a mount. Only the agent knows whether its base is on a claim. */ -}}
{{- $hasMounts := or $status.mounted $status.copies -}}
{{- range ternary $entries (fromJsonArray $grant) (kindIs "slice" $entries) -}}
{{- /* A dead mount is both failed and mounted. */ -}}
{{- if and (kindIs "map" .) (or (not (and (kindIs "map" $status.failed) (hasKey $status.failed (toString .target)))) (and (kindIs "slice" $status.mounted) (has .target $status.mounted))) -}}
{{- $hasMounts = true -}}
{{- $directory := toString .source | trimAll "/" | splitList "/" | first -}}
{{- $claim := get $old.sharedVolume.extra $directory | default $old.sharedVolume.claimName -}}
{{- if and $claim (has (.kind | default "") (list "" "files" "shared-folder")) (kindIs "string" .source) (ne $claim (get $new.sharedVolume.extra $directory | default $new.sharedVolume.claimName)) -}}
{{- $change = $change | default (printf "moving %s off the claim %s in sharedVolume" .source $claim) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if $hasMounts -}}{{- $change -}}{{- end -}}
{{- end -}}
