# Warm Pods that take their root filesystem from a mount, so they serve any image. They already run sandboxd, the SDK's
# runtime. Other mounts appear beneath /mnt/datalayer.
apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxTemplate
metadata: {name: any-image, namespace: datalayer-runtimes}
spec:
  podTemplate:
    metadata:
      labels: {app: any-image, runtime-pools.datalayer.io/node-mount-gateway: "true"}
    spec:
      hostUsers: false                # root in the Pod is not root on the node
      automountServiceAccountToken: false
      securityContext:
        runAsUser: 0                  # so that commands can run as the image's USER, or as any other
        runAsGroup: 0
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:      # a workspace starts fastest on its last node, so each node should have a warm Pod
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: any-image}
            matchExpressions: [{key: agents.x-k8s.io/warm-pool-sandbox, operator: Exists}]
      initContainers:
        - name: copy-sandboxd
          image: sandboxd:v1.0.12
          command: [cp, /usr/local/bin/sandboxd, /opt/node-mounts/]
          resources: {requests: {cpu: 50m, memory: 64Mi}, limits: {cpu: 1, memory: 256Mi}}
          volumeMounts:
            - {name: programs, mountPath: /opt/node-mounts}
        - name: wait-for-mounts       # creates this Pod's token, and waits until its node can mount
          image: ghcr.io/datalayer/node-mounts:0.1.0   # the chart's image
          command: [node-mounts-sandbox, runtime, init, --public-key-file=/public/key, --pod-uid=$(POD_UID)]
          env: [{name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}]
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {requests: {cpu: 50m, memory: 64Mi}, limits: {cpu: 1, memory: 256Mi}}
          volumeMounts:
            - {name: node-mount-gateway, mountPath: /mnt/datalayer, mountPropagation: HostToContainer, readOnly: true}
            - {name: programs, mountPath: /opt/node-mounts}
            - {name: public-key, mountPath: /public}
      containers:
        - name: sandbox
          image: ghcr.io/datalayer/node-mounts-root:0.1.0   # the mount "rootfs" replaces it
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
          ports:                      # the client finds them by their names
            - {name: sandboxd-rest, containerPort: 24801}
            - {name: sandboxd-grpc, containerPort: 24802}
          readinessProbe: {httpGet: {path: /v1/health, port: sandboxd-rest}, periodSeconds: 1, timeoutSeconds: 10}
          livenessProbe: {httpGet: {path: /v1/health, port: sandboxd-rest}, timeoutSeconds: 10, failureThreshold: 6}
          securityContext:
            readOnlyRootFilesystem: true               # this concerns only the root image
            allowPrivilegeEscalation: true             # for sudo
            capabilities: {drop: [NET_RAW, MKNOD]}     # with NET_RAW, a sandbox could intercept its neighbors' tokens
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests: {cpu: 50m, memory: 128Mi}        # of an idle Pod; raise them to what your users need
            limits: {cpu: 2, memory: 2Gi}
          volumeMounts:
            - {name: node-mount-gateway, mountPath: /mnt/datalayer, mountPropagation: HostToContainer, readOnly: true}
            - {name: programs, mountPath: /.node-mounts/volumes/programs, readOnly: true}
            - {name: state, mountPath: /.node-mounts/volumes/state}   # marks the container that takes the root
            - {name: run, mountPath: /run}
      volumes:
        - {name: node-mount-gateway, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        - {name: programs, emptyDir: {}}
        - {name: state, emptyDir: {}}
        - {name: run, emptyDir: {}}
        # The service's key encrypts the Pod's token. Without it, wait-for-mounts fails and names the cause.
        - {name: public-key, configMap: {name: sandbox-public-key, optional: true}}
---
apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxWarmPool
metadata: {name: any-image, namespace: datalayer-runtimes}
spec:
  replicas: 3
  sandboxTemplateRef: {name: any-image}
  updateStrategy: {type: Recreate}    # Pods of an old template cannot be handed out
---
# As in examples/coding-agent/service.yaml: agent-sandbox's own NetworkPolicy admits only its router.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: any-image, namespace: datalayer-runtimes}
spec:
  podSelector: {matchLabels: {app: any-image}}
  ingress:
    - from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: coding-agent}}}]
      ports: [{port: 24801}, {port: 24802}]
