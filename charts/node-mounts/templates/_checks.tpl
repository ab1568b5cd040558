{{- /*
What the schema cannot say. Each refusal is one sentence with what to do. daemonset.yaml includes it.
*/ -}}
{{- define "node-mounts.check" -}}
{{- include "node-mounts.checkBridges" . -}}
{{- $gateway := .Values.nodeMountGateway -}}
{{- if not (or $gateway.enabled (not .Values.driver.gatewayOnly)) -}}
{{- fail "there is nothing to run: leave nodeMountGateway.enabled at true; to take the agents away, uninstall the release (mounts that stand stay until their Pods' agents are back, so revoke first)" -}}
{{- end -}}
{{- if and $gateway.enabled (not (include "node-mounts.kinds" .)) -}}
{{- fail "there is nothing to mount: set nodeMountGateway.sharedFilesystemClaim to the claim with the folders to grant (`node-mounts install --claim NAME`), or turn on repositories, nfs, buckets or localBridges" -}}
{{- end -}}
{{- if and .Values.claimHolder.enabled (not $gateway.sharedFilesystemClaim) -}}
{{- fail "claimHolder.enabled holds the claim that nodeMountGateway.sharedFilesystemClaim names: set both or neither" -}}
{{- end -}}
{{- include "node-mounts.checkAccess" . -}}
{{- include "node-mounts.checkPaths" . -}}
{{- include "node-mounts.checkMemory" . -}}
{{- include "node-mounts.checkBuckets" . -}}
{{- if and .Values.relay.ingress.enabled (not (and .Values.relay.deploy .Values.relay.host)) -}}
{{- fail "relay.ingress leads to the relay of this release: set relay.deploy, and relay.host to the name that it is reached by" -}}
{{- end -}}
{{- if and .Values.controller.roles (not $gateway.buckets) -}}
{{- fail "controller.roles needs nodeMountGateway.buckets: roles are for mounts of that kind" -}}
{{- end -}}
{{- range $name, $actions := dict "agents" .Values.admission.agents.actions "grants" .Values.admission.grants.actions "pods" .Values.admission.pods.actions "sandboxes" .Values.admission.sandboxes.actions -}}
{{- if and (has "Deny" $actions) (has "Warn" $actions) -}}
{{- fail (printf "admission.%s.actions has Deny and Warn: a denied request needs no warning, so name one of them" $name) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.monitoring.prometheusRule (not (hasPrefix "http" .Values.monitoring.runbookBaseUrl)) -}}
{{- fail "monitoring.prometheusRule needs monitoring.runbookBaseUrl: say where docs/runbooks can be read" -}}
{{- end -}}
{{- end -}}

{{- /*
Values that would leave tenants more than they were granted.
*/ -}}
{{- define "node-mounts.checkAccess" -}}
{{- $served := include "node-mounts.namespaces" . | fromJsonArray -}}
{{- if and (has .Release.Namespace $served) (not .Values.allowSharedNamespace) -}}
{{- fail (printf "the release's namespace %s is also served, where pods/exec would be root on the nodes and create pods would reach the whole claim: install into a namespace of its own (-n node-mounts-system), or accept that with allowSharedNamespace=true" .Release.Namespace) -}}
{{- end -}}
{{- if and .Values.nodeMountGateway.credentials (not $served) -}}
{{- fail "nodeMountGateway.credentials would let the agents read every Secret of the cluster while all namespaces are served: list the namespaces in nodeMountGateway.namespaces" -}}
{{- end -}}
{{- if not (include "node-mounts.hasPolicies" .) -}}
{{- if .Values.admission.grants.enabled -}}
{{- fail (printf "Kubernetes %s has no ValidatingAdmissionPolicy, so every account that can create a Pod could mount any folder: use 1.30 or newer (helm template takes --kube-version), or accept that with admission.grants.enabled=false" .Capabilities.KubeVersion.Version) -}}
{{- end -}}
{{- if .Values.controller.labels -}}
{{- fail "controller.labels needs Kubernetes 1.30 or newer: without an admission policy, every account that can label a Pod decides whose folder it gets" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /*
What grants with a Secret need, and folders of people's computers.
*/ -}}
{{- define "node-mounts.checkBridges" -}}
{{- $gateway := .Values.nodeMountGateway -}}
{{- range $name := list "localBridges" "buckets" -}}
{{- if and (get $gateway $name) (not $gateway.credentials) -}}
{{- fail (printf "nodeMountGateway.%s needs nodeMountGateway.credentials: a grant of that kind names a Secret" $name) -}}
{{- end -}}
{{- end -}}
{{- if and (include "node-mounts.hasBridges" .) (not .Values.relay.host) -}}
{{- fail (printf "%s needs relay.host: the relay that people's computers connect to" (ternary "nodeMountGateway.localBridges" "driver.gatewayOnly=false" $gateway.localBridges)) -}}
{{- end -}}
{{- end -}}

{{- /*
What the agent would refuse to start on, and a limit that one tenant's process could end all others by.
*/ -}}
{{- define "node-mounts.checkBuckets" -}}
{{- $gateway := .Values.nodeMountGateway -}}
{{- if $gateway.buckets -}}
{{- if regexMatch "(^|:)0+(:|$)" $gateway.owner -}}
{{- fail (printf "nodeMountGateway.owner (%s) is root, and nodeMountGateway.buckets gives files to the owner: name somebody else" $gateway.owner) -}}
{{- end -}}
{{- if eq (base $gateway.s3.program) "mount-s3" -}}
{{- if lt (float64 (include "node-mounts.bytes" $gateway.s3.memory)) (mulf 683.0 1048576.0) -}}
{{- fail (printf "nodeMountGateway.s3.memory (%s) is less than mount-s3 takes: give it 683Mi or more" $gateway.s3.memory) -}}
{{- end -}}
{{- if $gateway.s3.proxy -}}
{{- fail "nodeMountGateway.s3.proxy is not used by mount-s3: leave one of them at its default" -}}
{{- end -}}
{{- end -}}
{{- if ((.Values.supervisor.resources | default dict).limits | default dict).memory -}}
{{- fail "supervisor.resources.limits.memory would end the processes of all mounts for one of them: leave it out, and limit each by nodeMountGateway.s3.memory" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /*
With a limit that one repository can reach, any tenant can restart the agent of a node. One that four
at once can reach is told in NOTES.txt.
*/ -}}
{{- define "node-mounts.checkMemory" -}}
{{- if and .Values.nodeMountGateway.repositories (lt (float64 (include "node-mounts.bytes" .Values.nodeMountGateway.git.memory)) (mulf 128.0 1048576.0)) -}}
{{- fail (printf "nodeMountGateway.git.memory (%s) is less than it takes to start git: give it 128Mi or more" .Values.nodeMountGateway.git.memory) -}}
{{- end -}}
{{- with include "node-mounts.setMemoryLimit" . -}}
{{- $least := include "node-mounts.memoryFor" (list $ 1) -}}
{{- if and $.Values.nodeMountGateway.repositories (lt (float64 .) (float64 $least)) -}}
{{- fail (printf "driver.resources.limits.memory (%v) is less than one repository may take (%s): leave it empty, raise it, or lower nodeMountGateway.git.memory (%s)" $.Values.driver.resources.limits.memory (include "node-mounts.mebibytes" $least) $.Values.nodeMountGateway.git.memory) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /*
Folders in one another would mix what the agent mounts and removes with what belongs to users or to
kubelet; the agent refuses to start on them.
*/ -}}
{{- define "node-mounts.checkPaths" -}}
{{- $root := clean .Values.nodeMountGateway.root -}}
{{- $shared := clean .Values.nodeMountGateway.sharedFilesystemMountPath -}}
{{- $kubelet := clean .Values.kubeletDir -}}
{{- $pairs := list
  (list "nodeMountGateway.root" $root "nodeMountGateway.sharedFilesystemMountPath" $shared)
  (list "nodeMountGateway.root" $root "kubeletDir" $kubelet)
  (list "nodeMountGateway.sharedFilesystemMountPath" $shared "kubeletDir" $kubelet)
-}}
{{- /* What the container has there, its program among it, would be hidden by the volume; or the node's own would be shared. */ -}}
{{- $taken := list "/bin" "/boot" "/dev" "/etc" "/lib" "/lib64" "/proc" "/sbin" "/sys" "/tmp" "/usr" -}}
{{- range $name, $path := dict "nodeMountGateway.root" $root "nodeMountGateway.sharedFilesystemMountPath" $shared "kubeletDir" $kubelet -}}
{{- range $taken -}}
{{- if hasPrefix (printf "%s/" .) (printf "%s/" $path) -}}
{{- fail (printf "%s (%s) lies in %s, which is the system's: give it a folder of its own, beneath /var or /mnt" $name $path .) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if and .Values.nodeMountGateway.repositories (gt (len $root) 60) -}}
{{- fail (printf "nodeMountGateway.root (%s) is longer than 60 characters: with repositories, sockets lie beneath it, whose names the kernel limits" $root) -}}
{{- end -}}
{{- range $pairs -}}
{{- if or (hasPrefix (printf "%s/" (index . 1)) (printf "%s/" (index . 3))) (hasPrefix (printf "%s/" (index . 3)) (printf "%s/" (index . 1))) -}}
{{- fail (printf "%s (%s) and %s (%s) lie in one another: give each a folder of its own" (index . 0) (index . 1) (index . 2) (index . 3)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
