{{- /*
Checks against the live cluster, included by daemonset.yaml. `lookup` finds nothing without a cluster. The agent
(internal/node/agentcmd/layout.go) and the admission policy FULLNAME-one-release then refuse the same changes.
*/ -}}
{{- define "node-mounts.guard" -}}
{{- $new := include "node-mounts.agentConfig" . | fromYaml -}}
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
{{- include "node-mounts.guardMounts" (list (fromYaml $config) $new $nodes) -}}
{{- end -}}
{{- end -}}

{{- /* "true" if the chart is rendered for a live cluster, otherwise empty. */ -}}
{{- define "node-mounts.hasCluster" -}}
{{- if lookup "v1" "Namespace" "" "kube-system" -}}true{{- end -}}
{{- end -}}

{{- /* Two agents of a node can share neither a state directory nor a Pod. Takes `list . CONFIG`. */ -}}
{{- define "node-mounts.guardOtherReleases" -}}
{{- $root := first . -}}
{{- $new := last . -}}
{{- range (lookup "apps/v1" "DaemonSet" "" "").items -}}
{{- $name := printf "%s/%s" .metadata.namespace .metadata.name -}}
{{- $config := dig "spec" "template" "metadata" "annotations" (include "node-mounts.configAnnotation" $root) "" . -}}
{{- /* Only an agent is privileged: a tenant's look-alike must not block upgrades. */ -}}
{{- if and $config (ne $name (printf "%s/%s" $root.Release.Namespace (include "node-mounts.fullname" $root))) (dig "securityContext" "privileged" false (first .spec.template.spec.containers)) -}}
{{- $other := fromYaml $config -}}
{{- if eq $other.agent.root $new.agent.root -}}
{{- fail (printf "the agents of the DaemonSet %s already use agent.root (%s): upgrade that release instead, or give this one another agent.root, and other namespaces or another pods.annotationPrefix" $name $new.agent.root) -}}
{{- end -}}
{{- range $namespace := $new.namespaces -}}
{{- if and (eq $other.pods.annotationPrefix $new.pods.annotationPrefix) (or (eq $namespace "*") (has "*" $other.namespaces) (has $namespace $other.namespaces)) -}}
{{- fail (printf "the agents of the DaemonSet %s already serve the namespaces %s: upgrade that release instead, or give this one other namespaces or another pods.annotationPrefix" $name (join ", " $other.namespaces)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* Refuses a change of configuration that would strand a mount. Takes `list OLD NEW NODES`. */ -}}
{{- define "node-mounts.guardMounts" -}}
{{- $old := index . 0 -}}
{{- $new := index . 1 -}}
{{- $nodes := index . 2 -}}
{{- $all := "" -}}
{{- range list (list "agent" "root") (list "agent" "kubeletDir") (list "pods" "annotationPrefix") (list "pods" "volumeName") -}}
{{- if ne (index $old (first .) (last .)) (index $new (first .) (last .)) -}}
{{- $all = printf "changing %s from %s" (join "." .) (index $old (first .) (last .)) -}}
{{- end -}}
{{- end -}}
{{- if and $old.nodeMountGateway.enabled (not $new.nodeMountGateway.enabled) -}}{{- $all = "turning nodeMountGateway.enabled off" -}}{{- end -}}
{{- $dropsDriver := and $new.driver.gatewayOnly (not $old.driver.gatewayOnly) -}}
{{- $stranded := dict -}}
{{- if or $all $dropsDriver (ne (toJson (pick $old "namespaces" "sharedClaim")) (toJson (pick $new "namespaces" "sharedClaim"))) -}}
{{- range $old.namespaces -}}
{{- range $pod := (lookup "v1" "Pod" (trimAll "*" .) "").items -}}
{{- if and (get $nodes (dig "spec" "nodeName" "" $pod)) (not (has $pod.status.phase (list "Succeeded" "Failed"))) -}}
{{- $name := printf "%s/%s" $pod.metadata.namespace $pod.metadata.name -}}
{{- range $pod.spec.volumes -}}
{{- if and $dropsDriver (eq (dig "csi" "driver" "" .) "local.csi.datalayer.io") -}}{{- $_ := set $stranded $name "turning driver.gatewayOnly on" -}}{{- end -}}
{{- end -}}
{{- $key := printf "%s/node-mount-gateway" $old.pods.annotationPrefix -}}
{{- $failed := (dig "metadata" "annotations" (print $key "-ready") "{}" $pod | fromJson).failed | default dict -}}
{{- range (dig "metadata" "annotations" (print $key "-mounts") "{}" $pod | fromJson).mounts -}}
{{- $directory := first (splitList "/" (.source | default "")) -}}
{{- $oldClaim := get $old.sharedClaim.extra $directory | default $old.sharedClaim.name -}}
{{- if hasKey $failed (.target | default "") -}}
{{- else if $all -}}
{{- $_ := set $stranded $name $all -}}
{{- else if not (or (has "*" $new.namespaces) (has $pod.metadata.namespace $new.namespaces)) -}}
{{- $_ := set $stranded $name (printf "removing %s from namespaces" $pod.metadata.namespace) -}}
{{- else if and $oldClaim .source (has (.kind | default "") (list "" "files" "shared-folder")) (ne $oldClaim (get $new.sharedClaim.extra $directory | default $new.sharedClaim.name)) -}}
{{- $_ := set $stranded $name (printf "moving %s off the claim %s in sharedClaim" .source $oldClaim) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- with keys $stranded | sortAlpha -}}
{{- fail (printf "%s would strand the mounts of %d Pod(s), such as %s: keep the value, or first revoke the mounts (`node-mounts status -A` lists them) or delete the Pods" (get $stranded (first .)) (len .) (first .)) -}}
{{- end -}}
{{- end -}}
