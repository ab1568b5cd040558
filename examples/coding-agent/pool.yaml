# Warm Pods that belong to no user yet, and already run sandboxd, the SDK's runtime. Mounts appear beneath /home.
apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxTemplate
metadata: {name: assistant, namespace: datalayer-runtimes}
spec:
  podTemplate:
    metadata:
      labels: {app: assistant, runtime-pools.datalayer.io/node-mount-gateway: "true"}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsUser: 1000               # owns the mounts that are writable
        runAsGroup: 100
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:      # a workspace starts fastest on its last node, so each node should have a warm Pod
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: assistant}
            matchExpressions: [{key: agents.x-k8s.io/warm-pool-sandbox, operator: Exists}]
      initContainers:
        - name: copy-sandboxd         # so that it runs in any image
          image: sandboxd:v1.0.12
          command: [cp, /usr/local/bin/sandboxd, /opt/node-mounts/]
          resources: {requests: {cpu: 50m, memory: 64Mi}, limits: {cpu: 1, memory: 256Mi}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: programs, mountPath: /opt/node-mounts}
        - name: wait-for-mounts       # creates this Pod's token, and waits until its node can mount
          image: ghcr.io/datalayer/node-mounts:0.1.0   # the chart's image
          command: [node-mounts-sandbox, runtime, init, --public-key-file=/public/key, --pod-uid=$(POD_UID)]
          env: [{name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}]
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {requests: {cpu: 50m, memory: 64Mi}, limits: {cpu: 1, memory: 256Mi}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: node-mount-gateway, mountPath: /mnt/datalayer, mountPropagation: HostToContainer}
            - {name: programs, mountPath: /opt/node-mounts}
            - {name: public-key, mountPath: /public}
      containers:
        - name: sandbox
          image: python:3.11          # yours; it needs /bin/sh
          command: [/opt/node-mounts/node-mounts-sandbox, runtime, start, --volume=/home, --]
          args: [/opt/node-mounts/sandboxd, --rest-port=24801, --grpc-port=24802]   # leaves 8080 and 9090 free
          env: [{name: HOME, value: /home/agent}]      # to keep its files, mount a workspace at "agent"
          workingDir: /               # no mount exists yet
          ports:                      # the client finds them by their names
            - {name: sandboxd-rest, containerPort: 24801}
            - {name: sandboxd-grpc, containerPort: 24802}
          readinessProbe: {httpGet: {path: /v1/health, port: sandboxd-rest}, periodSeconds: 1, timeoutSeconds: 10}
          livenessProbe: {httpGet: {path: /v1/health, port: sandboxd-rest}, timeoutSeconds: 10, failureThreshold: 6}
          securityContext:            # with NET_RAW, a sandbox could intercept its neighbors' tokens
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests: {cpu: 50m, memory: 128Mi}        # of an idle Pod; raise them to what your users need
            limits: {cpu: 2, memory: 2Gi}
          volumeMounts:
            - {name: node-mount-gateway, mountPath: /home, mountPropagation: HostToContainer}
            - {name: programs, mountPath: /opt/node-mounts, readOnly: true}
            - {name: state, mountPath: /run/node-mounts}
      volumes:
        - {name: node-mount-gateway, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        - {name: programs, emptyDir: {}}
        - {name: state, emptyDir: {}}
        # The service's key encrypts the Pod's token. Without it, wait-for-mounts fails and names the cause.
        - {name: public-key, configMap: {name: sandbox-public-key, optional: true}}
---
apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxWarmPool
metadata: {name: assistants, namespace: datalayer-runtimes}
spec:
  replicas: 3
  sandboxTemplateRef: {name: assistant}
  updateStrategy: {type: Recreate}    # Pods of an old template cannot be handed out
