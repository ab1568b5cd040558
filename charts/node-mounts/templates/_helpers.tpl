{{- /*
Independent of the release name, because commands and alerts refer to ds/datalayer-node-mounts. The schema
limits it to 40 characters, so that it fits in 63 with every suffix.
*/ -}}
{{- define "node-mounts.fullname" -}}
{{- .Values.fullnameOverride | default "datalayer-node-mounts" -}}
{{- end -}}

{{- define "node-mounts.selector" -}}
app.kubernetes.io/name: node-mounts
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- /* The namespaces whose Pods are served, as a JSON list. Empty means all. */ -}}
{{- define "node-mounts.namespaces" -}}
{{- without .Values.namespaces "*" | sortAlpha | toJson -}}
{{- end -}}

{{- /*
Binds rules to a service account of the release: with a Role in each served namespace, or a ClusterRole if
all are served. Takes `dict "root" . "name" ROLE "account" NAME "rules" YAML`, and optionally "annotations", and
"clusterWide" or one "namespace". "subjects" may replace "account".
*/ -}}
{{- define "node-mounts.servedRole" -}}
{{- $namespaces := compact (list .namespace) | default (include "node-mounts.namespaces" .root | fromJsonArray) -}}
{{- range $namespace := and (not .clusterWide) $namespaces | default (list "") }}
{{- $kind := ternary "Role" "ClusterRole" (ne $namespace "") }}
{{- $metadata := dict "name" $.name "labels" (include "node-mounts.labels" $.root | fromYaml) }}
{{- with $namespace }}{{ $_ := set $metadata "namespace" . }}{{ end }}
{{- with $.annotations }}{{ $_ := set $metadata "annotations" . }}{{ end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  {{- toYaml $metadata | nindent 2 }}
rules:
  {{- $.rules | trim | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  {{- toYaml $metadata | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ $kind }}
  name: {{ $.name | quote }}
subjects:
  {{- with $.subjects }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  - kind: ServiceAccount
    name: {{ $.account | quote }}
    namespace: {{ $.root.Release.Namespace | quote }}
  {{- end }}
{{- end }}
{{- end -}}

{{- /*
"true" unless a cluster-scoped object belongs to another release that is still installed. Takes
`list . APIVERSION KIND NAME`. Helm adopts what an uninstalled release has left with --take-ownership.
*/ -}}
{{- define "node-mounts.mayOwn" -}}
{{- $release := (first .).Release -}}
{{- $owner := dig "metadata" "annotations" dict (lookup (index . 1) (index . 2) "" (index . 3)) -}}
{{- $name := dig "meta.helm.sh/release-name" $release.Name $owner -}}
{{- $namespace := dig "meta.helm.sh/release-namespace" $release.Namespace $owner -}}
{{- $free := true -}}
{{- if or (ne $name $release.Name) (ne $namespace $release.Namespace) -}}
{{- range (lookup "apps/v1" "DaemonSet" $namespace "").items -}}
{{- if eq (dig "metadata" "labels" "app.kubernetes.io/instance" "" .) $name -}}{{- $free = false -}}{{- end -}}
{{- end -}}
{{- end -}}
{{- if $free -}}true{{- end -}}
{{- end -}}

{{- /* Annotations of objects that outlive the release, with Helm, Flux and Argo CD. */ -}}
{{- define "node-mounts.keep" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Delete=false,Prune=false
kustomize.toolkit.fluxcd.io/prune: disabled
{{- end -}}

{{- /* sharedVolume.extra as JSON, without the names that were removed with null. */ -}}
{{- define "node-mounts.extraClaims" -}}
{{- $claims := dict -}}
{{- range $name, $claim := .Values.sharedVolume.extra -}}
{{- if $claim -}}{{- $_ := set $claims $name $claim -}}{{- end -}}
{{- end -}}
{{- toJson $claims -}}
{{- end -}}

{{- /* The object names of all shared volumes, as a JSON list. */ -}}
{{- define "node-mounts.sharedVolumeClaims" -}}
{{- append (include "node-mounts.extraClaims" . | fromJson | values) .Values.sharedVolume.claimName | compact | sortAlpha | toJson -}}
{{- end -}}

{{- /* The enabled kinds by their names in the API, comma-separated. Empty if nothing can be mounted. */ -}}
{{- define "node-mounts.kinds" -}}
{{- $on := list -}}
{{- $shared := dict "enabled" .Values.sharedVolume.claimName -}}
{{- $groups := merge (dict "home" $shared "sharedFolder" $shared "empty" .Values.copyOnWrite) .Values.kinds -}}
{{- range $kind, $group := $groups -}}
{{- if $group.enabled -}}{{- $on = append $on $kind -}}{{- end -}}
{{- end -}}
{{- join "," $on -}}
{{- end -}}

{{- /* "true" if an enabled kind is served by a FUSE process, otherwise empty. */ -}}
{{- define "node-mounts.hasSupervisor" -}}
{{- if or .Values.kinds.bucket.enabled (include "node-mounts.hasBridges" .) -}}true{{- end -}}
{{- end -}}

{{- /* "true" if bridges are enabled, as grants or as CSI volumes, otherwise empty. */ -}}
{{- define "node-mounts.hasBridges" -}}
{{- if or .Values.kinds.bridge.enabled (not .Values.driver.gatewayOnly) -}}true{{- end -}}
{{- end -}}

{{- /* "true" if workspaces and snapshots are enabled, otherwise empty. */ -}}
{{- define "node-mounts.hasWorkspaces" -}}
{{- if and .Values.copyOnWrite.enabled (include "node-mounts.store" .Values) .Values.controller.enabled -}}true{{- end -}}
{{- end -}}

{{- /* "true" if an enabled kind is mounted from holders, otherwise empty. */ -}}
{{- define "node-mounts.hasHolders" -}}
{{- if or .Values.kinds.persistentVolumeClaim.enabled .Values.kinds.image.enabled -}}true{{- end -}}
{{- end -}}

{{- /* The directory of the CSI driver's socket on the node. */ -}}
{{- define "node-mounts.csiDir" -}}
{{ clean .Values.agent.kubeletDir }}/plugins/local.csi.datalayer.io
{{- end -}}

{{- define "node-mounts.supervisorSelector" -}}
{{ include "node-mounts.selector" . }}
app.kubernetes.io/component: supervisor
{{- end -}}

{{- define "node-mounts.relaySelector" -}}
{{ include "node-mounts.selector" . }}
app.kubernetes.io/component: relay
{{- end -}}

{{- /* The relay's host, with its port unless that is 443. */ -}}
{{- define "node-mounts.relayHost" -}}
{{ .Values.relay.host }}{{ if ne (int .Values.relay.port) 443 }}:{{ .Values.relay.port }}{{ end }}
{{- end -}}

{{- /* Where the agent finds the supervisor: NAMESPACE/SELECTOR. Empty without a supervisor. */ -}}
{{- define "node-mounts.supervisor" -}}
{{- if include "node-mounts.hasSupervisor" . -}}
{{ .Release.Namespace }}/{{ include "node-mounts.supervisorSelector" . | fromYaml | include "node-mounts.selectorText" }}
{{- end -}}
{{- end -}}

{{- /* Formats a map of labels as a label selector. */ -}}
{{- define "node-mounts.selectorText" -}}
{{- $pairs := list -}}
{{- range $name := keys . | sortAlpha -}}
{{- $pairs = append $pairs (printf "%s=%s" $name (get $ $name)) -}}
{{- end -}}
{{- join "," $pairs -}}
{{- end -}}

{{- define "node-mounts.labels" -}}
{{ include "node-mounts.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/part-of: node-mounts
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- /* Flux appends +DIGEST to the version, and a label may not contain a plus sign. */}}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- /* The CLI finds the agents by this label on the admission policies. */}}
mounts.datalayer.io/release-namespace: {{ .Release.Namespace | quote }}
{{- end -}}

{{- define "node-mounts.image" -}}
{{- with .Values.image -}}
{{- if .digest -}}
{{ printf "%s@%s" .repository .digest }}
{{- else -}}
{{ printf "%s:%s" .repository (.tag | default $.Chart.AppVersion) }}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* The label and the annotation keys. They must match grant.NamesFor. */ -}}
{{- define "node-mounts.label" -}}{{ .Values.pods.annotationPrefix }}/node-mount-gateway{{- end -}}
{{- define "node-mounts.grant" -}}{{ include "node-mounts.label" . }}-mounts{{- end -}}
{{- define "node-mounts.ready" -}}{{ include "node-mounts.label" . }}-ready{{- end -}}
{{- define "node-mounts.discards" -}}{{ include "node-mounts.label" . }}-discards{{- end -}}
{{- define "node-mounts.snapshots" -}}{{ include "node-mounts.label" . }}-snapshots{{- end -}}
{{- define "node-mounts.charges" -}}{{ include "node-mounts.label" . }}-charges{{- end -}}
{{- define "node-mounts.saveRequests" -}}{{ include "node-mounts.label" . }}-save-requests{{- end -}}
{{- define "node-mounts.workspaceReports" -}}{{ include "node-mounts.label" . }}-workspace-reports{{- end -}}
{{- define "node-mounts.holderProblems" -}}{{ include "node-mounts.label" . }}-holder-problems{{- end -}}

{{- define "node-mounts.controller" -}}{{ include "node-mounts.fullname" . }}-controller{{- end -}}
{{- define "node-mounts.workspaceController" -}}{{ include "node-mounts.fullname" . }}-workspaces{{- end -}}

{{- define "node-mounts.agentUser" -}}
system:serviceaccount:{{ .Release.Namespace }}:{{ include "node-mounts.fullname" . }}
{{- end -}}

{{- /* A CEL expression: whether the controller sent the request. */ -}}
{{- define "node-mounts.isController" -}}
{{- if .Values.controller.enabled -}}
request.userInfo.username == {{ printf "system:serviceaccount:%s:%s" .Release.Namespace (include "node-mounts.controller" .) | toJson }}
{{- else -}}
false
{{- end -}}
{{- end -}}

{{- /* The user names that may write grants, as a JSON list. */ -}}
{{- define "node-mounts.writers" -}}
{{- $writers := .Values.admission.grants.writers | default list -}}
{{- if .Values.controller.enabled -}}
{{- $writers = append $writers (printf "system:serviceaccount:%s:%s" .Release.Namespace (include "node-mounts.controller" .)) -}}
{{- end -}}
{{- $writers | compact | uniq | toJson -}}
{{- end -}}

{{- /* The user names that may set one of controller.labels, as a JSON list. */ -}}
{{- define "node-mounts.labelWriters" -}}
{{- $all := list -}}
{{- range .Values.controller.labels -}}
{{- $all = concat $all . -}}
{{- end -}}
{{- $all | default list | uniq | toJson -}}
{{- end -}}

{{- /* Binds an admission policy. Takes `dict "root" . "name" SUFFIX "actions" LIST`. */ -}}
{{- define "node-mounts.policyBinding" -}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ include "node-mounts.fullname" .root }}-{{ .name }}
  labels:
    {{- include "node-mounts.labels" .root | nindent 4 }}
spec:
  policyName: {{ include "node-mounts.fullname" .root }}-{{ .name }}
  validationActions: {{ toJson .actions }}
{{- end -}}

{{- /*
ValidatingAdmissionPolicy is v1 since 1.30. API discovery is unavailable when rendering without a cluster,
so the version is checked too.
*/ -}}
{{- define "node-mounts.hasPolicies" -}}
{{- if or (.Capabilities.APIVersions.Has "admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy") (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) -}}
true
{{- end -}}
{{- end -}}

{{- /* Converts a Kubernetes quantity to bytes. */ -}}
{{- define "node-mounts.bytes" -}}
{{- printf "%.0f" (float64 (include "node-mounts.number" .)) -}}
{{- end -}}

{{- /* Converts a Kubernetes quantity to a number, which may have a fraction. */ -}}
{{- define "node-mounts.number" -}}
{{- $units := dict "" 1.0 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024.0 "Mi" 1048576.0 "Gi" 1073741824.0 "Ti" 1099511627776.0 -}}
{{- $text := . -}}
{{- if not (kindIs "string" .) -}}
{{- $text = printf "%f" (float64 .) -}}
{{- end -}}
{{- $number := regexFind "^[0-9.]+" $text -}}
{{- printf "%f" (mulf (float64 $number) (get $units (trimPrefix $number $text))) -}}
{{- end -}}

{{- /*
The agent's peak memory in bytes with N concurrent git fetches. Takes `list . N`. Each fetch runs up to
four git processes, in addition to the agent's own 512Mi, and 128Mi for copy-on-write mounts and their saves.
*/ -}}
{{- define "node-mounts.memoryFor" -}}
{{- $git := include "node-mounts.bytes" (index . 0).Values.kinds.git.memory -}}
{{- $cow := ternary 134217728.0 0.0 (index . 0).Values.copyOnWrite.enabled -}}
{{- printf "%.0f" (addf 536870912.0 $cow (mulf (index . 1) 4.0 (float64 $git))) -}}
{{- end -}}

{{- /* Formats bytes as mebibytes, rounded up. */ -}}
{{- define "node-mounts.mebibytes" -}}
{{- printf "%.0fMi" (ceil (divf (float64 .) 1048576.0)) -}}
{{- end -}}

{{- /*
The agent's requests and limits. An empty memory limit is computed from the git settings, so that tenants
cannot get the agent OOM-killed. The default CPU request is higher with copy-on-write mounts, because it is the agent's
share of a busy node while a save pauses their writers.
*/ -}}
{{- define "node-mounts.agentResources" -}}
{{- $resources := deepCopy (.Values.agent.resources | default dict) -}}
{{- $requests := $resources.requests | default dict -}}
{{- if and $requests (not (hasKey $requests "cpu")) -}}
{{- $_ := set $requests "cpu" (ternary "250m" "20m" .Values.copyOnWrite.enabled) -}}
{{- end -}}
{{- $limits := $resources.limits | default dict -}}
{{- range $name, $limit := deepCopy $limits -}}
{{- if eq (toString $limit) "" -}}
{{- if eq $name "memory" -}}
{{- $_ := set $limits $name (include "node-mounts.mebibytes" (include "node-mounts.memoryFor" (list $ (ternary 4 0 $.Values.kinds.git.enabled)))) -}}
{{- else -}}
{{- $_ := unset $limits $name -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if $resources -}}
{{- toYaml $resources -}}
{{- end -}}
{{- end -}}

{{- /* The memory limit set in the values, in bytes. Empty if there is none. */ -}}
{{- define "node-mounts.explicitMemoryLimit" -}}
{{- $limits := (.Values.agent.resources | default dict).limits | default dict -}}
{{- if $limits.memory -}}
{{- include "node-mounts.bytes" $limits.memory -}}
{{- end -}}
{{- end -}}

{{- /* The scheduling fields and pull Secrets that all DaemonSets share. */ -}}
{{- define "node-mounts.placement" -}}
{{- with .Values.agent.priorityClassName }}
priorityClassName: {{ . | quote }}
{{- end }}
{{- with .Values.agent.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.agent.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.agent.affinity }}
affinity:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- /*
For the Pods of all DaemonSets. cluster-autoscaler would otherwise evict them together with the Pods that they
serve, which may still be saving their files.
*/ -}}
{{- define "node-mounts.outliveTenants" -}}
cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
{{- end -}}

{{- /*
The agents' maxUnavailable. A node that is down counts against it, so it must exceed the number of those. 10% does
from 11 nodes on; for two nodes, 51% is the least. Without a cluster, the number of nodes is unknown.
*/ -}}
{{- define "node-mounts.maxUnavailable" -}}
{{- $nodes := dig "status" "desiredNumberScheduled" 0 (lookup "apps/v1" "DaemonSet" .Release.Namespace (include "node-mounts.fullname" .)) -}}
{{- .Values.agent.maxUnavailable | default (ternary "10%" "51%" (gt (int $nodes) 10)) -}}
{{- end -}}

{{- /* The fields of a Deployment's spec that both controllers share. Takes `list . COMPONENT`. */ -}}
{{- define "node-mounts.controllerRollout" -}}
{{- $root := first . -}}
minReadySeconds: {{ include "node-mounts.minReadySeconds" $root }}
replicas: {{ $root.Values.controller.replicas }}
{{- if gt (int $root.Values.controller.replicas) 1 }}
# Without a surge, an upgrade needs no room, for which it might preempt a tenant.
strategy:
  rollingUpdate:
    maxSurge: 0
    maxUnavailable: 1
{{- end }}
selector:
  matchLabels:
    {{- include "node-mounts.selector" $root | nindent 4 }}
    app.kubernetes.io/component: {{ last . }}
{{- end -}}

{{- /* The scheduling fields and pull Secrets of a controller's Pods. Takes `list . COMPONENT`. */ -}}
{{- define "node-mounts.controllerPlacement" -}}
{{- $values := (first .).Values -}}
{{- $fields := pick $values.controller "priorityClassName" "nodeSelector" "tolerations" | merge (pick $values "imagePullSecrets") -}}
{{- range $name, $value := $fields }}
{{- with $value }}
{{ toYaml (dict $name .) }}
{{- end }}
{{- end }}
# Replicas share a node only if no other can run them.
topologySpreadConstraints:
  {{- range $key, $otherwise := dict "kubernetes.io/hostname" "DoNotSchedule" "topology.kubernetes.io/zone" "ScheduleAnyway" }}
  - topologyKey: {{ $key }}
    whenUnsatisfiable: {{ $otherwise }}
    maxSkew: 1
    nodeTaintsPolicy: Honor
    matchLabelKeys: [pod-template-hash]
    labelSelector:
      matchLabels:
        {{- include "node-mounts.selector" (first $) | nindent 8 }}
        app.kubernetes.io/component: {{ last $ }}
  {{- end }}
{{- end -}}

{{- /* The disruption budget of a controller. Takes `list . COMPONENT`. */ -}}
{{- define "node-mounts.controllerBudget" -}}
{{- $root := first . -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "node-mounts.fullname" $root }}-{{ last . }}
  namespace: {{ $root.Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" $root | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "node-mounts.selector" $root | nindent 6 }}
      app.kubernetes.io/component: {{ last . }}
{{- end -}}

{{- /* Limits a policy to the served namespaces. */ -}}
{{- define "node-mounts.policyNamespace" -}}
{{- with include "node-mounts.namespaces" . | fromJsonArray -}}
namespaceSelector:
  matchExpressions:
    - key: kubernetes.io/metadata.name
      operator: In
      values: {{ toJson . }}
{{- else -}}
namespaceSelector: {}
{{- end -}}
{{- end -}}

{{- /* The objects of kubernetes-sigs/agent-sandbox whose metadata is copied onto Pods, as matchConstraints. */ -}}
{{- define "node-mounts.sandboxConstraints" -}}
{{ include "node-mounts.policyNamespace" . }}
resourceRules:
  - apiGroups: [extensions.agents.x-k8s.io]
    apiVersions: ["*"]
    operations: [CREATE, UPDATE]
    resources: [sandboxclaims, sandboxtemplates]
  - apiGroups: [agents.x-k8s.io]
    apiVersions: ["*"]
    operations: [CREATE, UPDATE]
    resources: [sandboxes]
{{- end -}}

{{- /* The AppArmor profile is a field since 1.30, and an annotation before. */ -}}
{{- define "node-mounts.hasProfileField" -}}
{{- if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version -}}true{{- end -}}
{{- end -}}

{{- /* Default annotations of the agents' Pods. agent.podAnnotations overrides them. */ -}}
{{- define "node-mounts.podAnnotations" -}}
kubectl.kubernetes.io/default-container: driver
{{ include "node-mounts.outliveTenants" . }}
{{- if .Values.store.url }}
{{ include "node-mounts.withoutCloudIdentity" (list "driver" "registrar") }}
{{- end }}
{{- if .Values.monitoring.annotations }}
prometheus.io/scrape: "true"
prometheus.io/port: {{ .Values.agent.healthPort | quote }}
prometheus.io/path: /metrics
{{- end }}
{{- if not (include "node-mounts.hasProfileField" .) }}
container.apparmor.security.beta.kubernetes.io/driver: unconfined
{{- end }}
{{- end -}}

{{- /*
NetworkPolicy peers that match every address except the sensitive ones: link-local addresses, cloud metadata
services, and the nodes and the API server if the values specify them.
*/ -}}
{{- define "node-mounts.externalPeers" -}}
{{- $ipv4 := list "169.254.0.0/16" "100.100.100.200/32" "168.63.129.16/32" "192.0.0.192/32" -}}
{{- $ipv6 := list "fe80::/10" "fec0::/10" "fd00:ec2::254/128" "fd20:ce::254/128" -}}
{{- range concat .Values.networkPolicy.nodeCidrs (list .Values.apiServer.cidr) -}}
{{- if or (not .) (hasSuffix "/0" .) -}}
{{- else if contains ":" . -}}
{{- $ipv6 = append $ipv6 . -}}
{{- else -}}
{{- $ipv4 = append $ipv4 . -}}
{{- end -}}
{{- end -}}
- ipBlock:
    cidr: 0.0.0.0/0
    except:
      {{- toYaml $ipv4 | nindent 6 }}
{{- if .Values.networkPolicy.ipv6 }}
- ipBlock:
    cidr: ::/0
    except:
      {{- toYaml $ipv6 | nindent 6 }}
{{- end }}
{{- end -}}

{{- /*
The egress rules for DNS. The first allows any address, because a node-local cache has no Pod to select. With EKS's VPC
CNI, the `except` of externalPeers overrides that rule, and only a narrower block overrides the `except`.
*/ -}}
{{- define "node-mounts.dnsEgress" -}}
{{- $ports := list (dict "protocol" "UDP" "port" 53) (dict "protocol" "TCP" "port" 53) -}}
{{- $rules := list (dict "ports" $ports) -}}
{{- range .Values.networkPolicy.dnsCacheCidrs -}}
{{- $rules = append $rules (dict "ports" $ports "to" (list (dict "ipBlock" (dict "cidr" .)))) -}}
{{- end -}}
{{- toYaml $rules -}}
{{- end -}}

{{- /* The probes of both controllers. On an overloaded node, a restart only adds the cost of filling the caches again. */ -}}
{{- define "node-mounts.controllerProbes" -}}
startupProbe: {httpGet: {path: /healthz, port: health}, periodSeconds: 1, timeoutSeconds: 10, failureThreshold: 600}
livenessProbe: {httpGet: {path: /healthz, port: health}, timeoutSeconds: 10, failureThreshold: 12}
readinessProbe: {httpGet: {path: /readyz, port: health}, timeoutSeconds: 10}
{{- end -}}

{{- /* NetworkPolicy peers that may reach the health and metrics ports. */ -}}
{{- define "node-mounts.observers" -}}
{{- if .Values.networkPolicy.ingressFrom -}}
{{- toYaml .Values.networkPolicy.ingressFrom }}
{{- else if include "node-mounts.namespaces" . | fromJsonArray -}}
- namespaceSelector:
    matchExpressions:
      - key: kubernetes.io/metadata.name
        operator: NotIn
        values: {{ include "node-mounts.namespaces" . }}
{{- else -}}
- namespaceSelector: {}
{{- end }}
{{- range .Values.networkPolicy.nodeCidrs }}
- ipBlock:
    cidr: {{ . }}
{{- end }}
{{- end -}}

{{/*
For every workload with a readiness probe. kubelet can report a new Pod as ready, not ready and
ready again within a second, and `helm --wait` would return at the first report.
*/}}
{{- define "node-mounts.minReadySeconds" -}}2{{- end -}}

{{- /* The env of a container with these resources. Without GOMEMLIMIT, garbage takes half as much again as its caches. */ -}}
{{- define "node-mounts.goMemoryLimit" -}}
{{- with dig "limits" "memory" "" (. | default dict) -}}
env:
  - name: GOMEMLIMIT
    value: {{ mulf (include "node-mounts.bytes" .) 0.75 | printf "%.0f" | quote }}
{{- end -}}
{{- end -}}

{{/* A CEL expression that is true if the maps in the expression "at" have at most "depth" levels. CEL has no recursion. */}}
{{- define "node-mounts.hasDepth" -}}
{{- if eq .depth 0 -}}
size({{ .at }}) == 0
{{- else -}}
{{- $key := printf "k%d" .depth -}}
{{ .at }}.all({{ $key }}, {{ include "node-mounts.hasDepth" (dict "at" (printf "%s[%s]" .at $key) "depth" (sub .depth 1 | int)) }})
{{- end -}}
{{- end }}
