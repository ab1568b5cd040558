{{- /*
Completes .Values in place, so every template begins with it. The names of Datalayer's chart are copied to ours, and then
the profile decides the switches that are still null.
*/ -}}
{{- define "node-mounts.resolveValues" -}}
{{- $v := .Values -}}
{{- $gateway := deepCopy $v.nodeMountGateway -}}
{{- if kindIs "string" $gateway.namespace -}}
{{- $_ := set $gateway "namespace" (list ($gateway.namespace | default "*")) -}}
{{- end -}}
{{- /* Datalayer's name and value, then our name, its group and its default. */ -}}
{{- range list
  (list "nodeMountGateway.sharedFilesystemClaim" $gateway.sharedFilesystemClaim "sharedVolume.claimName" $v.sharedVolume "")
  (list "nodeMountGateway.sharedFilesystemMountPath" $gateway.sharedFilesystemMountPath "sharedVolume.mountPath" $v.sharedVolume "/mnt/shared-fs")
  (list "nodeMountGateway.root" $gateway.root "agent.root" $v.agent "/var/lib/datalayer/node-mount-gateway")
  (list "nodeMountGateway.namespace" $gateway.namespace "namespaces" $v (list "datalayer-runtimes"))
  (list "nodeMountGateway.maxMountsPerPod" $gateway.maxMountsPerPod "agent.maxMountsPerPod" $v.agent 32)
  (list "nodeMountGateway.maxMountsPerNode" $gateway.maxMountsPerNode "agent.maxMountsPerNode" $v.agent 512)
  (list "nodeMountGateway.credentials" $gateway.credentials "credentials" $v nil)
  (list "nodeMountGateway.localBridges" $gateway.localBridges "kinds.bridge.enabled" $v.kinds.bridge nil)
  (list "nodeMountGateway.buckets" $gateway.buckets "kinds.bucket.enabled" $v.kinds.bucket nil)
  (list "nodeMountGateway.repositories" $gateway.repositories "kinds.git.enabled" $v.kinds.git nil)
  (list "nodeMountGateway.cloneTimeoutSeconds" $gateway.cloneTimeoutSeconds "kinds.git.timeoutSeconds" $v.kinds.git 300)
  (list "driver.allowInsecureRelay" $v.driver.allowInsecureRelay "relay.allowInsecure" $v.relay false)
-}}
{{- $value := toJson (index . 1) -}}
{{- if ne $value "null" -}}
{{- $key := last (splitList "." (index . 2)) -}}
{{- $ours := toJson (index (index . 3) $key) -}}
{{- if not (has $ours (list $value (toJson (index . 4)))) -}}
{{- fail (printf "%s is %s, and %s is %s, but they are two names of one value: set one of them to null" (index . 0) $value (index . 2) $ours) -}}
{{- end -}}
{{- $_ := set (index . 3) $key (index . 1) -}}
{{- end -}}
{{- end -}}

{{- /* Helm removes a key that is set to null, and the templates compute with these lists and maps. */ -}}
{{- range list
  (list $v.networkPolicy "nodeCidrs" list) (list $v.pods "sandboxedRuntimes" list)
  (list $v.admission.grants "writerGroups" list) (list $v.admission.grants "runtimeServiceAccounts" list)
  (list $v.admission.pods "tokenContainers" list) (list $v.admission.pods "privilegedInitContainers" list)
  (list $v.agent "podAnnotations" dict) (list $v.controller "labels" dict) (list $v.relay "podSelector" dict)
  (list $v.holders "podLabels" dict) (list $v.holders "podAnnotations" dict) (list $v.store "serviceAccountAnnotations" dict)
-}}
{{- $_ := set (first .) (index . 1) (get (first .) (index . 1) | default (last .)) -}}
{{- end -}}

{{- if kindIs "invalid" $v.agent.evictionThreshold -}}
{{- $_ := set $v.agent "evictionThreshold" (include "node-mounts.defaultEvictionThreshold" . | int) -}}
{{- end -}}

{{- if kindIs "invalid" $v.networkPolicy.ipv6 -}}
{{- $_ := set $v.networkPolicy "ipv6" (not (lookup "apps/v1" "DaemonSet" "kube-system" "azure-npm")) -}}
{{- end -}}

{{- $hasServices := include "node-mounts.services" . | fromJsonArray | empty | not -}}
{{- /* Only agent-sandbox may link a Pod to a SandboxClaim, and so to its mounts. */ -}}
{{- if and $hasServices (not (hasKey $v.controller.labels "agents.x-k8s.io/claim-uid")) -}}
{{- $_ := set $v.controller.labels "agents.x-k8s.io/claim-uid" (list "system:serviceaccount:agent-sandbox-system:agent-sandbox-controller") -}}
{{- end -}}

{{- $sandboxes := or (eq $v.profile "sandboxes") $hasServices -}}
{{- $jupyterhub := eq $v.profile "jupyterhub" -}}
{{- if not (kindIs "bool" $v.credentials) -}}
{{- $_ := set $v "credentials" (or $sandboxes $jupyterhub) -}}
{{- end -}}
{{- range list
  (list $v.controller (ne $v.profile "datalayer"))
  (list $v.copyOnWrite $sandboxes)
  (list $v.kinds.git $sandboxes)
  (list $v.kinds.image $sandboxes)
  (list $v.kinds.persistentVolumeClaim $sandboxes)
  (list $v.kinds.secret (and $sandboxes $v.credentials))
  (list $v.kinds.bucket (and $jupyterhub $v.credentials))
  (list $v.kinds.bridge false)
  (list $v.kinds.nfs false)
-}}
{{- if not (kindIs "bool" (first .).enabled) -}}
{{- $_ := set (first .) "enabled" (last .) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /*
kubelet's default, or 1 if the configuration that kubeadm gives to all nodes has no evictions for disk space. kind turns
them off, because its nodes share the disk of a workstation. Unlike 0, 1 keeps the margin, so tenants cannot fill that disk.
*/ -}}
{{- define "node-mounts.defaultEvictionThreshold" -}}
{{- $kubelet := lookup "v1" "ConfigMap" "kube-system" "kubelet-config" | dig "data" "kubelet" "" | fromYaml -}}
{{- $hard := $kubelet.evictionHard | default dict -}}
{{- $hardIsOff := and (eq (get $hard "nodefs.available") "0%") (eq (get $hard "imagefs.available") "0%") -}}
{{- if and $hardIsOff (not $kubelet.evictionSoft) -}}1{{- else -}}15{{- end -}}
{{- end -}}

{{- /* The agent's configuration file, which package internal/contract/agentconfig defines. */ -}}
{{- define "node-mounts.agentConfig" -}}
{{- $v := .Values -}}
{{- $kinds := deepCopy $v.kinds -}}
{{- $relay := pick $v.relay "host" "allowInsecure" "caConfigMap" -}}
{{- range $volume, $group := dict "git-ca" $kinds.git "s3-ca" $kinds.bucket "relay-ca" $relay -}}
{{- if $group.caConfigMap -}}{{- $_ := set $group "caFile" (printf "/etc/node-mounts/%s/ca.crt" $volume) -}}{{- end -}}
{{- range list "caConfigMap" "ports" "egressTo" -}}{{- $_ := unset $group . -}}{{- end -}}
{{- end -}}
{{- range list $kinds.git $kinds.bucket -}}
{{- $_ := set . "deny" (concat (.deny | default list) $v.networkPolicy.nodeCidrs) -}}
{{- end -}}
{{- $directories := dict "root" (clean $v.agent.root) "kubeletDir" (clean $v.agent.kubeletDir) -}}
{{- toYaml (dict
  "namespaces" $v.namespaces "credentials" $v.credentials "events" $v.events "kinds" $kinds "copyOnWrite" (pick $v.copyOnWrite "enabled" "maxPause") "relay" $relay
  "sharedVolume" (dict "claimName" $v.sharedVolume.claimName "extra" (include "node-mounts.extraClaims" . | fromJson) "mountPath" (clean $v.sharedVolume.mountPath))
  "store" (set (pick $v.store "url" "sameAs" "generation") "secret" (include "node-mounts.storeSecret" .))
  "pods" (set (deepCopy $v.pods) "mountPath" (clean $v.pods.mountPath))
  "agent" (merge (pick $v.agent "maxMountsPerPod" "maxMountsPerNode" "evictionThreshold" "healthPort" "graceSeconds" "logLevel") $directories)
  "nodeMountGateway" (pick $v.nodeMountGateway "enabled") "driver" (pick $v.driver "gatewayOnly")
  "supervisor" (include "node-mounts.supervisor" .)
) -}}
{{- end -}}

{{- /* The annotation of the agents' Pods that holds the file. It must match agentconfig.Annotation. */ -}}
{{- define "node-mounts.configAnnotation" -}}mounts.datalayer.io/agent-config{{- end -}}
