{{- /*
Validation that values.schema.json cannot express, included by daemonset.yaml. Each message is one
sentence that ends with the fix.
*/ -}}
{{- define "node-mounts.check" -}}
{{- include "node-mounts.checkStore" . -}}
{{- include "node-mounts.checkCredentials" . -}}
{{- if and $.Values.nodeMountGateway.enabled (not (include "node-mounts.kinds" .)) -}}
{{- fail "there is nothing to mount: set sharedVolume.claimName to the claim with the directories to grant, choose a profile, or enable copyOnWrite or one of kinds" -}}
{{- end -}}
{{- if and .Values.sharedVolume.keepMounted (not $.Values.sharedVolume.claimName) -}}
{{- fail "sharedVolume.keepMounted requires sharedVolume.claimName: set both or neither" -}}
{{- end -}}
{{- include "node-mounts.checkClaims" . -}}
{{- include "node-mounts.checkAccess" . -}}
{{- include "node-mounts.checkServices" . -}}
{{- include "node-mounts.checkHolders" . -}}
{{- include "node-mounts.checkPaths" . -}}
{{- include "node-mounts.checkMemory" . -}}
{{- include "node-mounts.checkBuckets" . -}}
{{- if and .Values.relay.ingress.enabled (not (and .Values.relay.deploy .Values.relay.host)) -}}
{{- fail "relay.ingress exposes the relay of this release: set relay.deploy, and set relay.host to its host name" -}}
{{- end -}}
{{- if and .Values.controller.roles (not $.Values.kinds.bucket.enabled) -}}
{{- fail "controller.roles needs kinds.bucket.enabled: roles apply only to bucket mounts" -}}
{{- end -}}
{{- range $name, $actions := dict "agents" .Values.admission.agents.actions "grants" .Values.admission.grants.actions "pods" .Values.admission.pods.actions "sandboxes" .Values.admission.sandboxes.actions -}}
{{- if and (has "Deny" $actions) (has "Warn" $actions) -}}
{{- fail (printf "admission.%s.actions has Deny and Warn: a denied request needs no warning, so keep only one of them" $name) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.monitoring.prometheusRule (not (hasPrefix "http" .Values.monitoring.runbookBaseUrl)) -}}
{{- fail "monitoring.prometheusRule needs monitoring.runbookBaseUrl: set it to the URL of docs/runbooks" -}}
{{- end -}}
{{- end -}}

{{- define "node-mounts.checkClaims" -}}
{{- $first := .Values.sharedVolume.claimName -}}
{{- $seen := list $first -}}
{{- range $name, $claim := include "node-mounts.extraClaims" . | fromJson -}}
{{- if not $first -}}
{{- fail "sharedVolume.extra requires sharedVolume.claimName: set that to the first claim" -}}
{{- end -}}
{{- if eq $name "default" -}}
{{- fail "sharedVolume.extra has the name default, which means the first claim in metrics and reports: choose another name" -}}
{{- end -}}
{{- if has $claim $seen -}}
{{- fail (printf "sharedVolume.extra.%s repeats the claim %s, and kubelet may never start a Pod that has one claim twice: give each name its own claim" $name $claim) -}}
{{- end -}}
{{- $seen = append $seen $claim -}}
{{- end -}}
{{- end -}}

{{- define "node-mounts.checkHolders" -}}
{{- range $name := list "persistentVolumeClaim" "image" -}}
{{- if (get $.Values.kinds $name).enabled -}}
{{- if not $.Values.controller.enabled -}}
{{- fail (printf "kinds.%s needs controller.enabled: the controller creates the holder Pods that they are mounted from" $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range $field := list "podLabels" "podAnnotations" -}}
{{- range $key, $_ := get $.Values.holders $field -}}
{{- if or (hasPrefix "mounts.datalayer.io/" $key) (hasPrefix (include "node-mounts.label" $) $key) -}}
{{- fail (printf "holders.%s has the key %s, which node-mounts reserves: remove it" $field $key) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if hasPrefix "node-mounts-holder-" (printf "%s-" (include "node-mounts.fullname" .)) -}}
{{- fail "fullnameOverride would give the release's Pods the names of holders: choose one that does not begin with node-mounts-holder" -}}
{{- end -}}
{{- end -}}

{{- /*
Rejects values that would give tenants access to more than their grants.
*/ -}}
{{- define "node-mounts.checkAccess" -}}
{{- $served := include "node-mounts.namespaces" . | fromJsonArray -}}
{{- if and (has .Release.Namespace $served) (not .Values.allowSharedNamespace) -}}
{{- fail (printf "the release's namespace %s is also served, so pods/exec there would amount to root on the nodes and create pods would give access to the whole claim: install into a separate namespace (-n node-mounts-system), or accept that with allowSharedNamespace=true" .Release.Namespace) -}}
{{- end -}}
{{- if and .Values.credentials (not $served) -}}
{{- fail "credentials would let the agents read every Secret of the cluster while all namespaces are served: list the served ones in namespaces, or set credentials=false" -}}
{{- end -}}
{{- if not (include "node-mounts.hasPolicies" .) -}}
{{- if .Values.admission.grants.enabled -}}
{{- fail (printf "Kubernetes %s has no ValidatingAdmissionPolicy, so every account that can create a Pod could mount any directory: use 1.30 or newer (helm template takes --kube-version), or accept that with admission.grants.enabled=false" .Capabilities.KubeVersion.Version) -}}
{{- end -}}
{{- if .Values.controller.labels -}}
{{- fail "controller.labels needs Kubernetes 1.30 or newer: without an admission policy, every account that can label a Pod can choose whose home folder it gets" -}}
{{- end -}}
{{- if .Values.controller.enabled -}}
{{- fail "controller.enabled needs Kubernetes 1.30 or newer: without an admission policy, every account that can create a MountBinding could use any MountPolicy in any user's name; set controller.enabled=false" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /*
Checks the prerequisites of the kinds that read a Secret.
*/ -}}
{{- define "node-mounts.checkCredentials" -}}
{{- range $name := list "bridge" "bucket" "secret" -}}
{{- if and (get $.Values.kinds $name).enabled (not $.Values.credentials) -}}
{{- fail (printf "kinds.%s needs credentials=true: grants of that kind refer to a Secret" $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /*
Rejects bucket settings that the agent would reject at startup, and a container memory limit, with
which one tenant's process could get all the others killed.
*/ -}}
{{- define "node-mounts.checkBuckets" -}}
{{- if $.Values.kinds.bucket.enabled -}}
{{- if regexMatch "(^|:)0+(:|$)" $.Values.pods.owner -}}
{{- fail (printf "pods.owner (%s) is root, but it owns the files of bucket mounts: choose an unprivileged uid and gid" $.Values.pods.owner) -}}
{{- end -}}
{{- if eq (base $.Values.kinds.bucket.program) "mount-s3" -}}
{{- if lt (float64 (include "node-mounts.bytes" $.Values.kinds.bucket.memory)) (mulf 683.0 1048576.0) -}}
{{- fail (printf "kinds.bucket.memory (%s) is less than mount-s3 needs: set it to 683Mi or more" $.Values.kinds.bucket.memory) -}}
{{- end -}}
{{- if $.Values.kinds.bucket.proxy -}}
{{- fail "kinds.bucket.proxy is not supported by mount-s3: leave one of them at its default" -}}
{{- end -}}
{{- end -}}
{{- if ((.Values.supervisor.resources | default dict).limits | default dict).memory -}}
{{- fail "supervisor.resources.limits.memory would let one mount get the processes of all mounts killed: remove it, and limit each process with kinds.bucket.memory" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /*
If a single git fetch can reach the memory limit, any tenant can get a node's agent OOM-killed. A limit
that only concurrent fetches can reach gets a warning in NOTES.txt.
*/ -}}
{{- define "node-mounts.checkMemory" -}}
{{- if and .Values.kinds.git.enabled (lt (float64 (include "node-mounts.bytes" .Values.kinds.git.memory)) (mulf 128.0 1048576.0)) -}}
{{- fail (printf "kinds.git.memory (%s) is too low to start git: set it to 128Mi or more" .Values.kinds.git.memory) -}}
{{- end -}}
{{- with include "node-mounts.explicitMemoryLimit" . -}}
{{- $minimum := include "node-mounts.memoryFor" (list $ 1) -}}
{{- if and $.Values.kinds.git.enabled (lt (float64 .) (float64 $minimum)) -}}
{{- fail (printf "agent.resources.limits.memory (%v) is less than one git fetch may use (%s): leave it empty, raise it, or lower kinds.git.memory (%s)" $.Values.agent.resources.limits.memory (include "node-mounts.mebibytes" $minimum) $.Values.kinds.git.memory) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /*
Nested directories would mix the agent's mounts and deletions with the files of users or kubelet. The
agent rejects them at startup too.
*/ -}}
{{- define "node-mounts.checkPaths" -}}
{{- $root := clean .Values.agent.root -}}
{{- $shared := clean .Values.sharedVolume.mountPath -}}
{{- $kubelet := clean .Values.agent.kubeletDir -}}
{{- $pairs := list
  (list "agent.root" $root "sharedVolume.mountPath" $shared)
  (list "agent.root" $root "agent.kubeletDir" $kubelet)
  (list "sharedVolume.mountPath" $shared "agent.kubeletDir" $kubelet)
  (list "agent.root" $root "the directory of sharedVolume.extra" (printf "%s.d" $shared))
  (list "agent.kubeletDir" $kubelet "the directory of sharedVolume.extra" (printf "%s.d" $shared))
-}}
{{- /* A volume at one of these paths would hide the container's files, such as the agent's binary, or expose the node's. */ -}}
{{- $system := list "/bin" "/boot" "/dev" "/etc" "/lib" "/lib64" "/proc" "/sbin" "/sys" "/tmp" "/usr" -}}
{{- range $name, $path := dict "agent.root" $root "sharedVolume.mountPath" $shared "agent.kubeletDir" $kubelet -}}
{{- range $system -}}
{{- if hasPrefix (printf "%s/" .) (printf "%s/" $path) -}}
{{- fail (printf "%s (%s) is inside the system directory %s: use a dedicated directory under /var or /mnt" $name $path .) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if and .Values.kinds.git.enabled (gt (len $root) 60) -}}
{{- fail (printf "agent.root (%s) is longer than 60 characters: git checkouts create unix sockets under it, and the kernel limits the length of their paths" $root) -}}
{{- end -}}
{{- range $pairs -}}
{{- if or (hasPrefix (printf "%s/" (index . 1)) (printf "%s/" (index . 3))) (hasPrefix (printf "%s/" (index . 3)) (printf "%s/" (index . 1))) -}}
{{- fail (printf "%s (%s) and %s (%s) overlap: use a separate directory for each" (index . 0) (index . 1) (index . 2) (index . 3)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
