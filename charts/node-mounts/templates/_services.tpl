{{- /*
The value services as a JSON list, with each entry's name and defaults. Its pools are such a list too. Entries that were
removed with null are omitted.
*/ -}}
{{- define "node-mounts.services" -}}
{{- $services := list -}}
{{- range $name, $values := .Values.services -}}
{{- if not (kindIs "invalid" $values) -}}
{{- $service := dict
  "name" $name "namespace" $name "sandboxNamespace" (first $.Values.namespaces) "maxSize" "1Gi" "secrets" (list "$(user)-keys")
  "repositories" list "images" list "allow" list "pools" dict
-}}
{{- include "node-mounts.override" (list $service $values) -}}
{{- $_ := set $service "keySecret" ($service.tokenKeySecret | default "sandbox-token-key") -}}
{{- /* With the Secret in this name, a new key changes the pools' templates, which renews their Pods. */ -}}
{{- $_ := set $service "keyConfigMap" (printf "%s.%s.pub" $name $service.keySecret) -}}
{{- $pools := list -}}
{{- range $poolName, $poolValues := $service.pools -}}
{{- if not (kindIs "invalid" $poolValues) -}}
{{- /* The default reservation is twice a workspace's default size, and once more for its base. That size is at most 4Gi. */ -}}
{{- $size := min (include "node-mounts.bytes" $service.maxSize) 4294967296 -}}
{{- $pool := dict "name" $poolName "replicas" 3 "runtime" "runc" "root" false "reserve" (mul $size 3) -}}
{{- include "node-mounts.override" (list $pool $poolValues) -}}
{{- $_ := set $pool "networkPolicy" ($pool.networkPolicy | default (dict "internet" true)) -}}
{{- $pools = append $pools $pool -}}
{{- end -}}
{{- end -}}
{{- $services = append $services (set $service "pools" $pools) -}}
{{- end -}}
{{- end -}}
{{- toJson $services -}}
{{- end -}}

{{- /* Replaces entries of a map. mergeOverwrite would ignore those that are 0 or empty. Takes `list MAP OTHER`. */ -}}
{{- define "node-mounts.override" -}}
{{- range $key, $value := last . -}}{{- $_ := set (first $) $key $value -}}{{- end -}}
{{- end -}}

{{- /* Changes a part of a Pod template in place, like a strategic merge patch. Takes `list MAP PATCH`. */ -}}
{{- define "node-mounts.patch" -}}
{{- $target := first . -}}
{{- $mergeKeys := dict
  "containers" "name" "initContainers" "name" "volumes" "name" "env" "name"
  "volumeMounts" "mountPath" "ports" "containerPort" "topologySpreadConstraints" "topologyKey"
-}}
{{- range $field, $value := last . -}}
{{- $old := get $target $field -}}
{{- if kindIs "invalid" $value -}}
{{- $_ := unset $target $field -}}
{{- else if and (kindIs "map" $value) (kindIs "map" $old) -}}
{{- include "node-mounts.patch" (list $old $value) -}}
{{- else if and (kindIs "slice" $value) (kindIs "slice" $old) (hasKey $mergeKeys $field) -}}
{{- $key := get $mergeKeys $field -}}
{{- range $item := $value -}}
{{- $same := dict -}}
{{- range $old -}}
{{- if eq (toString (get . $key)) (toString (get $item $key)) -}}{{- $same = . -}}{{- end -}}
{{- end -}}
{{- if $same -}}
{{- include "node-mounts.patch" (list $same $item) -}}
{{- else -}}
{{- $_ := set $target $field (append (get $target $field) $item) -}}
{{- end -}}
{{- end -}}
{{- else -}}
{{- $_ := set $target $field $value -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* The patterns of the Secrets that a service may write for its users, as a JSON list. Takes the service. */ -}}
{{- define "node-mounts.writableSecrets" -}}
{{- $patterns := list -}}
{{- range concat .secrets (ternary (list "$(user)-git") list (not (empty .repositories))) -}}
{{- if regexMatch "^[a-z0-9.-]*\\$\\(user\\)[a-z0-9.-]*$" . -}}{{- $patterns = append $patterns . -}}{{- end -}}
{{- end -}}
{{- toJson $patterns -}}
{{- end -}}

{{- /*
The annotations with which Helm creates an object after all others, and only if they have succeeded. The next upgrade,
which renders the object without them, adopts it. A permanent hook would be deleted and recreated in each upgrade.
*/ -}}
{{- define "node-mounts.createLast" -}}
helm.sh/hook: post-install,post-upgrade
meta.helm.sh/release-name: {{ .Release.Name | quote }}
meta.helm.sh/release-namespace: {{ .Release.Namespace | quote }}
{{- end -}}

{{- define "node-mounts.checkServices" -}}
{{- $served := include "node-mounts.namespaces" . | fromJsonArray -}}
{{- $owners := dict -}}
{{- range $service := include "node-mounts.services" . | fromJsonArray -}}
{{- $at := printf "services.%s" .name -}}
{{- if not $.Values.controller.enabled -}}
{{- fail (printf "%s needs controller.enabled: the controller grants the mounts of its sandboxes" $at) -}}
{{- end -}}
{{- if or (not $served) (has .namespace $served) -}}
{{- fail (printf "%s would run in the served namespace %s, where every node could read its token key: give it a namespace that is not in namespaces" $at .namespace) -}}
{{- end -}}
{{- if eq .namespace $.Release.Namespace -}}
{{- fail (printf "%s would run in the release's namespace, where creating a Pod amounts to root on the nodes: give it a namespace of its own" $at) -}}
{{- end -}}
{{- /* A default would move the service, away from its users' workspaces, when the order of namespaces changes. */ -}}
{{- if and (gt (len $served) 1) (not (get $.Values.services .name).sandboxNamespace) -}}
{{- fail (printf "%s needs sandboxNamespace, because several namespaces are served: name the one in which its sandboxes have run so far" $at) -}}
{{- end -}}
{{- if lt (float64 (include "node-mounts.bytes" .maxSize)) 16777216.0 -}}
{{- fail (printf "%s.maxSize is %v, which is less than the smallest workspace: set it to 16Mi or more, with a unit" $at .maxSize) -}}
{{- end -}}
{{- if not (has .sandboxNamespace $served) -}}
{{- fail (printf "%s.sandboxNamespace is %s, which is not served: add it to namespaces" $at .sandboxNamespace) -}}
{{- end -}}
{{- if and .pools (include "node-mounts.hasCluster" $) (not ($.Capabilities.APIVersions.Has "extensions.agents.x-k8s.io/v1beta1/SandboxWarmPool")) -}}
{{- fail (printf "%s.pools need agent-sandbox with its extensions: install its manifest sandbox-with-extensions.yaml first" $at) -}}
{{- end -}}
{{- range .pools -}}
{{- $object := printf "%s/%s" $service.sandboxNamespace .name -}}
{{- with get $owners $object -}}
{{- fail (printf "%s and %s both have the pool %s: rename one of them" . $at $object) -}}
{{- end -}}
{{- $_ := set $owners $object $at -}}
{{- if and .root (not .image) $.Values.image.digest -}}
{{- fail (printf "%s.pools.%s needs the root image of the same release as image.digest: set its image" $at .name) -}}
{{- end -}}
{{- if not (or .root .image) -}}
{{- fail (printf "%s.pools.%s has no image: set image, or root: true for sandboxes that each choose their own" $at .name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
