{{- /* The Pod template of a pool. Takes `dict "root" . "service" SERVICE "pool" POOL`. */ -}}
{{- define "node-mounts.poolTemplate" -}}
{{- $template := include "node-mounts.warmPod" . | fromYaml -}}
{{- include "node-mounts.patch" (list $template (include (ternary "node-mounts.rootPod" "node-mounts.plainPod" .pool.root) . | fromYaml)) -}}
{{- $sandbox := first $template.spec.containers -}}
{{- include "node-mounts.patch" (list $sandbox.resources (.pool.resources | default dict)) -}}
{{- include "node-mounts.patch" (list $template (.pool.podTemplate | default dict)) -}}
{{- /* The cluster's DNS would list its Services to a sandbox, and has a private address. */ -}}
{{- if not (or .pool.networkPolicy.clusterDNS $template.spec.dnsPolicy) -}}
{{- $dns := merge ($template.spec.dnsConfig | default dict) (dict "nameservers" (list "8.8.8.8" "1.1.1.1")) -}}
{{- include "node-mounts.override" (list $template.spec (dict "dnsPolicy" "None" "dnsConfig" $dns)) -}}
{{- end -}}
{{- /* Helm would succeed, and the pool would stay empty. */ -}}
{{- range $template.spec.containers -}}
{{- if not .image -}}
{{- fail (printf "the container %v of the pool %s has no image: name it sandbox to change the pool's own container" .name $.pool.name) -}}
{{- end -}}
{{- end -}}
{{- $reserve := include "node-mounts.bytes" .pool.reserve | float64 -}}
{{- range $amounts := $sandbox.resources -}}
{{- if and (hasKey $amounts "ephemeral-storage") (lt (float64 (include "node-mounts.bytes" (get $amounts "ephemeral-storage"))) $reserve) -}}
{{- fail (printf "the pool %s reserves %s of disk space, which exceeds its ephemeral-storage: raise that, or lower its reserve" $.pool.name (include "node-mounts.mebibytes" $reserve)) -}}
{{- end -}}
{{- end -}}
{{- range $name, $limit := dig "resources" "limits" dict $sandbox -}}
{{- $request := dig "resources" "requests" $name 0 $sandbox -}}
{{- if gt (float64 (include "node-mounts.number" $request)) (float64 (include "node-mounts.number" $limit)) -}}
{{- fail (printf "the pool %s requests %v of %s, which exceeds its limit of %v: raise its resources.limits.%s" $.pool.name $request $name $limit $name) -}}
{{- end -}}
{{- end -}}
{{- toYaml $template -}}
{{- end -}}

{{- /*
The network rules of a pool's sandboxes. Takes `dict "root" . "pool" POOL`.

agent-sandbox's default leaves ranges open in which EKS and GKE can put Pods. It also allows IPv6, where Pods can have
public addresses, and for which Azure's policy manager ignores the whole policy.
*/ -}}
{{- define "node-mounts.poolNetworkPolicy" -}}
{{- $values := .pool.networkPolicy -}}
{{- if not (hasKey $values "internet") -}}
{{- fail (printf "the networkPolicy of the pool %s needs the value internet. With true, its sandboxes also reach public addresses, and with false only what its egress allows (see docs/reference/services.md#the-network)" .pool.name) -}}
{{- end -}}
{{- $router := dict
  "namespaceSelector" (dict "matchLabels" (dict "kubernetes.io/metadata.name" "agent-sandbox-system"))
  "podSelector" (dict "matchLabels" (dict "app" "sandbox-router"))
-}}
{{- $ingress := concat (list (dict "from" (list $router))) ($values.ingress | default list) -}}
{{- $egress := $values.egress | default list -}}
{{- if $values.internet -}}
{{- $ipv4 := (include "node-mounts.externalPeers" .root | fromYamlArray | first).ipBlock -}}
{{- $private := list "10.0.0.0/8" "100.64.0.0/10" "172.16.0.0/12" "192.168.0.0/16" "198.18.0.0/15" "240.0.0.0/4" -}}
{{- $_ := set $ipv4 "except" (concat $private $ipv4.except | uniq) -}}
{{- $egress = prepend $egress (dict "to" (list (dict "ipBlock" $ipv4))) -}}
{{- end -}}
{{- if $values.clusterDNS -}}
{{- $egress = concat $egress (include "node-mounts.dnsEgress" .root | fromYamlArray) -}}
{{- end -}}
{{- toYaml (dict "ingress" $ingress "egress" $egress) -}}
{{- end -}}

{{- /* What all pools share. A warm Pod belongs to no user yet, and already runs sandboxd, the runtime of the SDK. */ -}}
{{- define "node-mounts.warmPod" -}}
{{- $values := .root.Values -}}
{{- $reserve := include "node-mounts.bytes" .pool.reserve | float64 -}}
metadata:
  labels:
    mounts.datalayer.io/pool: {{ .pool.name | quote }}
    {{ include "node-mounts.label" .root }}: "true"
  {{- if $reserve }}
  annotations:
    {{ include "node-mounts.label" .root }}-reserve: {{ include "node-mounts.mebibytes" $reserve }}
  {{- end }}
spec:
  {{- if eq .pool.runtime "gvisor" }}
  runtimeClassName: gvisor
  {{- end }}
  {{- with $values.imagePullSecrets }}
  imagePullSecrets: {{ toJson . }}
  {{- end }}
  automountServiceAccountToken: false
  securityContext:
    seccompProfile: {type: RuntimeDefault}
  {{- /* A workspace starts fastest on its last node, so each node should have a warm Pod. */}}
  topologySpreadConstraints:
    - maxSkew: 1
      topologyKey: kubernetes.io/hostname
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels: {mounts.datalayer.io/pool: {{ .pool.name | quote }}}
        matchExpressions: [{key: agents.x-k8s.io/warm-pool-sandbox, operator: Exists}]
  initContainers:
    {{- /* It copies the programs, creates the Pod's token, and waits until the node can mount. */}}
    - name: wait-for-mounts
      image: {{ include "node-mounts.image" .root | quote }}
      imagePullPolicy: {{ $values.image.pullPolicy }}
      command: [node-mounts-sandbox, runtime, init, --sandboxd=/usr/local/bin/sandboxd, --public-key-file=/public/key, --pod-uid=$(POD_UID)]
      env: [{name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}]
      terminationMessagePolicy: FallbackToLogsOnError
      resources: {requests: {cpu: 50m, memory: 64Mi}, limits: {cpu: 1, memory: 256Mi}}
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumeMounts:
        - {name: {{ $values.pods.volumeName | quote }}, mountPath: /mnt/datalayer, mountPropagation: HostToContainer}
        - {name: programs, mountPath: /opt/node-mounts}
        - {name: public-key, mountPath: /public}
  containers:
    - name: sandbox
      {{- /* The client finds the ports by their names. These leave 8080 and 9090 free. */}}
      ports:
        - {name: sandboxd-rest, containerPort: 24801}
        - {name: sandboxd-grpc, containerPort: 24802}
      readinessProbe: {httpGet: {path: /v1/health, port: sandboxd-rest}, periodSeconds: 1, timeoutSeconds: 10}
      livenessProbe: {httpGet: {path: /v1/health, port: sandboxd-rest}, timeoutSeconds: 10, failureThreshold: 6}
      terminationMessagePolicy: FallbackToLogsOnError
      resources:
        requests:
          cpu: 50m
          memory: 128Mi
          {{- if $reserve }}
          {{- /* The scheduler then picks a node with room for the reservation, and for what the container writes elsewhere. */}}
          ephemeral-storage: {{ include "node-mounts.mebibytes" (addf $reserve 268435456.0) }}
          {{- end }}
        limits: {cpu: 2, memory: 2Gi}
  volumes:
    - {name: {{ $values.pods.volumeName | quote }}, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
    - {name: programs, emptyDir: {}}
    - {name: state, emptyDir: {}}
    {{- /* Without the key, wait-for-mounts fails and names the cause. A required volume would only make the Pod hang. */}}
    - {name: public-key, configMap: {name: {{ .service.keyConfigMap | quote }}, optional: true}}
{{- end -}}

{{- /* The patch for a pool that runs the user's image. Its mounts appear beneath /home. With sandboxd's default
chunks of 4 KiB, a download of a directory takes twice as long. */ -}}
{{- define "node-mounts.plainPod" -}}
spec:
  securityContext: {runAsUser: 1000, runAsGroup: 100, runAsNonRoot: true}
  containers:
    - name: sandbox
      image: {{ .pool.image | quote }}
      command: [/opt/node-mounts/node-mounts-sandbox, runtime, start, --volume=/home, --]
      args: [/opt/node-mounts/sandboxd, --rest-port=24801, --grpc-port=24802, --stream-chunk-size=65536]
      env: [{name: HOME, value: /home/agent}]
      {{- /* No mount exists yet. */}}
      workingDir: /
      {{- /* With NET_RAW, a sandbox could intercept its neighbors' tokens. */}}
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumeMounts:
        - {name: {{ .root.Values.pods.volumeName | quote }}, mountPath: /home, mountPropagation: HostToContainer}
        - {name: programs, mountPath: /opt/node-mounts, readOnly: true}
        - {name: state, mountPath: /run/node-mounts}
{{- end -}}

{{- /* The patch for a pool whose Pods take their root filesystem from a mount. Other mounts appear beneath /mnt/datalayer. */ -}}
{{- define "node-mounts.rootPod" -}}
{{- $image := .root.Values.image -}}
{{- $gateway := dict "name" .root.Values.pods.volumeName "mountPath" "/mnt/datalayer" "mountPropagation" "HostToContainer" -}}
spec:
  {{- if eq .pool.runtime "runc" }}
  {{- /* Root in the Pod is then not root on the node. */}}
  hostUsers: false
  {{- /* Only runc leaves the mounts in a read-only volume writable. */}}
  {{- $_ := set $gateway "readOnly" true }}
  {{- end }}
  {{- /* Commands can then run as the image's USER, or as any other. */}}
  securityContext: {runAsUser: 0, runAsGroup: 0}
  initContainers:
    - name: wait-for-mounts
      volumeMounts: [{{ toJson $gateway }}]
  containers:
    - name: sandbox
      image: {{ .pool.image | default (printf "%s-root:%s" $image.repository ($image.tag | default .root.Chart.AppVersion)) | quote }}
      imagePullPolicy: {{ $image.pullPolicy }}
      command: [node-mounts-sandbox, root, start, --]
      args:
        - node-mounts-sandbox
        - runtime
        - start
        - --dir=/.node-mounts/volumes/programs
        - --state-dir=/.node-mounts/volumes/state
        - --
        - /.node-mounts/volumes/programs/sandboxd
        - --rest-port=24801
        - --grpc-port=24802
        - --stream-chunk-size=65536
      {{- /* The mount replaces the read-only root image, and sudo needs the escalation. */}}
      securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: true, capabilities: {drop: [NET_RAW, MKNOD]}}
      volumeMounts:
        - {{ toJson $gateway }}
        - {name: programs, mountPath: /.node-mounts/volumes/programs, readOnly: true}
        {{- /* This volume marks the container that takes the root. */}}
        - {name: state, mountPath: /.node-mounts/volumes/state}
        - {name: run, mountPath: /run}
  volumes:
    - {name: run, emptyDir: {}}
{{- end -}}
