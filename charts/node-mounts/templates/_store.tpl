{{- /* The store: where workspaces and snapshots are kept. */ -}}

{{- /* Names the store of values or of an agent's configuration: its URL, the shared volume's claim, or empty. */ -}}
{{- define "node-mounts.store" -}}
{{- (.store).url | default .sharedVolume.claimName -}}
{{- end -}}

{{- /* NAMESPACE/NAME of the Secret with the store's credentials, or empty. */ -}}
{{- define "node-mounts.storeSecret" -}}
{{- with .Values.store.secretName -}}{{ $.Release.Namespace }}/{{ . }}{{- end -}}
{{- end -}}

{{- /* The parameters of a store's URL, as JSON. */ -}}
{{- define "node-mounts.storeParameters" -}}
{{- $parameters := dict -}}
{{- range regexFind `\?.*` . | trimPrefix "?" | splitList "&" | compact -}}
{{- $pair := splitn "=" 2 . -}}
{{- $value := $pair._1 | default "" | replace "%3A" ":" | replace "%2F" "/" | replace "%5B" "[" | replace "%5D" "]" -}}
{{- $_ := set $parameters $pair._0 $value -}}
{{- end -}}
{{- toJson $parameters -}}
{{- end -}}

{{- /* What two names of a store have in common if only the server's address may differ. */ -}}
{{- define "node-mounts.storeLocation" -}}
{{- $parameters := include "node-mounts.storeParameters" . | fromJson -}}
{{- splitList "?" . | first | trimSuffix "/" }} {{ get $parameters "storage_account" -}}
{{- end -}}

{{- /* What all names of one store have in common. The region and use_path_style only affect how to reach it. */ -}}
{{- define "node-mounts.storeIdentity" -}}
{{- $parameters := include "node-mounts.storeParameters" . | fromJson -}}
{{- list (include "node-mounts.storeLocation" . | trim) (get $parameters "endpoint" | trimAll "/") | compact | join " " -}}
{{- end -}}

{{- /*
The identity of store.sameAs, or empty if that differs from the store in more than its endpoint. Takes values or an
agent's configuration.
*/ -}}
{{- define "node-mounts.storeAlias" -}}
{{- $location := include "node-mounts.storeLocation" (include "node-mounts.store" .) -}}
{{- if and .store.sameAs (eq $location (include "node-mounts.storeLocation" .store.sameAs)) -}}
{{- include "node-mounts.storeIdentity" .store.sameAs -}}
{{- end -}}
{{- end -}}

{{- define "node-mounts.checkStore" -}}
{{- $store := .Values.store -}}
{{- range $name, $url := pick $store "url" "sameAs" -}}
{{- if $url -}}
{{- with include "node-mounts.storeURLProblem" $url -}}
{{- fail (printf "store.%s %s" $name .) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if and $store.secretName (not $store.url) -}}
{{- fail "store.secretName requires store.url: set that to the bucket, or empty both to keep the store on the shared volume" -}}
{{- end -}}
{{- if $store.url -}}
{{- if semverCompare "<1.29.0-0" .Capabilities.KubeVersion.Version -}}
{{- fail "store.url needs sidecar containers: use Kubernetes 1.29 or newer (helm template takes --kube-version)" -}}
{{- end -}}
{{- $proxyID := include "node-mounts.agentProxyID" . -}}
{{- if has $proxyID (splitList ":" .Values.kinds.git.user) -}}
{{- fail (printf "kinds.git.user has the ID %s of the store proxy, and so could use the store: choose another" $proxyID) -}}
{{- end -}}
{{- if has (int $store.healthPort) (list (int .Values.agent.healthPort) 9404 9405 10250) -}}
{{- fail "store.healthPort is also a port of the agent or of the workspace controller, whose Pods run the store proxy: choose another" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /*
What is wrong with a store's URL, or empty. It accepts nothing that package internal/contract/storeurl refuses. The URL
may hold a credential by mistake, so it is never quoted, as it would be by the schema or by urlParse.
*/ -}}
{{- define "node-mounts.storeURLProblem" -}}
{{- $endpoint := `^https?://([A-Za-z0-9._-]+|\[[0-9A-Fa-f:]+\])(:[0-9]{1,5})?(/[A-Za-z0-9._/-]*)?$` -}}
{{- $patternsByScheme := dict
  "s3://" (dict "endpoint" $endpoint "region" "^[A-Za-z0-9_-]{1,63}$" "use_path_style" "^(true|false)$")
  "gs://" (dict "endpoint" $endpoint)
  "azblob://" (dict "endpoint" $endpoint "storage_account" "^[a-z0-9]{3,24}$")
-}}
{{- $examples := dict "endpoint" "https://minio.example.org:9000" "region" "eu-west-1" "use_path_style" "true" "storage_account" "acme" -}}
{{- $scheme := regexFind "^[a-z0-9]+://" . -}}
{{- $patterns := get $patternsByScheme $scheme -}}
{{- $location := splitList "?" . | first | trimPrefix $scheme -}}
{{- $parameters := include "node-mounts.storeParameters" . | fromJson -}}
{{- $problems := list -}}
{{- if not $patterns -}}
{{- $problems = list "is no bucket's URL: begin it with s3://, gs:// or azblob://" -}}
{{- else if contains "@" . -}}
{{- $problems = list "is public, and must hold no credentials: put them into the Secret of store.secretName" -}}
{{- else if not (regexMatch "^[a-z0-9][a-z0-9._-]{1,220}[a-z0-9](/|$)" $location) -}}
{{- $problems = list "has an invalid bucket name: use at least 3 lowercase letters, digits, '.', '_' or '-', and name a server with ?endpoint=" -}}
{{- else if or (gt (len $location) 512) (not (regexMatch "^[^/]+(/[A-Za-z0-9._-]*[A-Za-z0-9_-])*/?$" $location)) -}}
{{- $problems = list "has an invalid prefix: use letters, digits, '.', '_', '-' and single slashes, and end no part with '.'" -}}
{{- else if or (regexMatch `\s` .) (ne (len $parameters) (len (regexFindAll "[?&]" . -1))) -}}
{{- $problems = list "has malformed or repeated parameters: use the form ?NAME=VALUE&NAME=VALUE" -}}
{{- else -}}
{{- range $name, $value := $parameters -}}
{{- if not (hasKey $patterns $name) -}}
{{- $problems = append $problems (printf "has an unknown parameter: use only %s, and put credentials into the Secret of store.secretName" (keys $patterns | sortAlpha | join ", ")) -}}
{{- else if not (regexMatch (get $patterns $name) $value) -}}
{{- $problems = append $problems (printf "has an invalid %s: use a value such as %s" $name (get $examples $name)) -}}
{{- end -}}
{{- end -}}
{{- if and (eq $scheme "azblob://") (not $parameters.storage_account) -}}
{{- $problems = append $problems "names no storage account: add ?storage_account=NAME" -}}
{{- end -}}
{{- end -}}
{{- first $problems | default "" -}}
{{- end -}}

{{- /* The annotations of a service account whose Pods run the store proxy, as YAML. Takes `list . OWN-ANNOTATIONS`. */ -}}
{{- define "node-mounts.storeAccountAnnotations" -}}
{{- $store := (first .).Values.store -}}
{{- with merge (dict) (last . | default dict) (and $store.url $store.serviceAccountAnnotations | default dict) -}}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end -}}
{{- end -}}

{{- /* Azure's webhook gives a workload identity only to Pods with this label. */ -}}
{{- define "node-mounts.storePodLabels" -}}
{{- if and .Values.store.url (hasKey .Values.store.serviceAccountAnnotations "azure.workload.identity/client-id") -}}
azure.workload.identity/use: "true"
{{- end -}}
{{- end -}}

{{- /* Keeps the webhooks of EKS and AKS from giving a token to the containers in a list. */ -}}
{{- define "node-mounts.withoutCloudIdentity" -}}
eks.amazonaws.com/skip-containers: {{ join "," . }}
azure.workload.identity/skip-containers: {{ join ";" . }}
{{- end -}}

{{- /*
The UID and GID of the node agent's store proxy, from 60001 to 60999. Its Pod has hostPID, so it can read, trace and
signal every process of the node with that UID. No other container may use it, not even that of another release.
*/ -}}
{{- define "node-mounts.agentProxyID" -}}
{{- $checksum := print .Release.Namespace "/" .Release.Name | sha256sum | adler32sum -}}
{{- mod $checksum 999 | add 60001 -}}
{{- end -}}

{{- /*
The store proxy, as an item of initContainers. A sidecar starts before the container that uses it, and ends after it.
It has no startup or readiness probe, because revocations must not depend on the bucket. Takes `list . UID`.
*/ -}}
{{- define "node-mounts.storeProxy" -}}
{{- $root := first . -}}
{{- $store := $root.Values.store -}}
- name: store-proxy
  restartPolicy: Always
  image: {{ include "node-mounts.image" $root | quote }}
  imagePullPolicy: {{ $root.Values.image.pullPolicy }}
  terminationMessagePolicy: FallbackToLogsOnError
  command: [/usr/local/bin/node-mounts-store]
  args:
    - {{ print "--url=" $store.url | quote }}
    - --socket=/run/node-mounts-store/store.sock
    - --health-address=:{{ $store.healthPort }}
    {{- if $store.secretName }}
    - --credentials-dir=/etc/node-mounts/store
    {{- end }}
    {{- if $store.caConfigMap }}
    - --ca-file=/etc/node-mounts/store-ca/ca.crt
    {{- end }}
  {{- $env := (include "node-mounts.goMemoryLimit" $store.resources | fromYaml).env | default list }}
  {{- /* Without this variable, Google's library probes for the metadata server once, and remembers a failure for ever. */}}
  {{- $needsMetadataHost := and (hasPrefix "gs:" $store.url) (not $store.secretName) }}
  {{- range $store.extraEnv }}
  {{- $needsMetadataHost = and $needsMetadataHost (ne .name "GCE_METADATA_HOST") }}
  {{- end }}
  {{- if $needsMetadataHost }}
  {{- $env = append $env (dict "name" "GCE_METADATA_HOST" "value" "169.254.169.254") }}
  {{- end }}
  {{- with concat $env ($store.extraEnv | default list) }}
  env:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  securityContext:
    runAsNonRoot: true
    runAsUser: {{ last . }}
    runAsGroup: {{ last . }}
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities:
      drop: [ALL]
    seccompProfile:
      type: RuntimeDefault
  ports:
    - name: store
      containerPort: {{ $store.healthPort }}
  # The probe never accesses the bucket.
  livenessProbe:
    httpGet:
      path: /healthz
      port: {{ $store.healthPort }}
    timeoutSeconds: 5
    failureThreshold: 6
  {{- with $store.resources }}
  resources:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  volumeMounts:
    - name: store-socket
      mountPath: /run/node-mounts-store
    - name: store-uploads
      mountPath: /tmp
    # Kubernetes adds no token to a container that has a volume at this path.
    - name: store-no-token
      mountPath: /var/run/secrets/kubernetes.io/serviceaccount
      readOnly: true
    {{- if $store.secretName }}
    - name: store-credentials
      mountPath: /etc/node-mounts/store
      readOnly: true
    {{- end }}
    {{- if $store.tokenAudience }}
    - name: store-token
      mountPath: /var/run/secrets/store
      readOnly: true
    {{- end }}
    {{- if $store.caConfigMap }}
    - name: store-ca
      mountPath: /etc/node-mounts/store-ca
      readOnly: true
    {{- end }}
{{- end -}}

{{- /* The volumes of the store proxy. The Secret and the ConfigMap are optional, so that the Pod starts without them. */ -}}
{{- define "node-mounts.storeVolumes" -}}
# In memory, so that the proxy can create its socket on a full disk.
- name: store-socket
  emptyDir:
    medium: Memory
# Packs wait here for their upload. It has no sizeLimit, which kubelet would enforce by evicting the Pod.
- name: store-uploads
  emptyDir: {}
- name: store-no-token
  emptyDir: {}
{{- with .Values.store.secretName }}
- name: store-credentials
  secret:
    secretName: {{ . | quote }}
    optional: true
{{- end }}
{{- with .Values.store.tokenAudience }}
- name: store-token
  projected:
    sources:
      - serviceAccountToken:
          audience: {{ . | quote }}
          path: token
{{- end }}
{{- with .Values.store.caConfigMap }}
- name: store-ca
  configMap:
    name: {{ . | quote }}
    optional: true
{{- end }}
{{- end -}}
