# Warm Pods that belong to no user yet. Mounts appear beneath /home.
apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxTemplate
metadata: {name: application, namespace: datalayer-runtimes}
spec:
  podTemplate:
    metadata:
      labels: {app: application, runtime-pools.datalayer.io/node-mount-gateway: "true"}
    spec:
      terminationGracePeriodSeconds: 1   # sleep ignores SIGTERM; remove this for your application
      automountServiceAccountToken: false
      securityContext:
        runAsUser: 1000               # owns the mounts that are writable
        runAsGroup: 100
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:      # spreads the warm Pods over the nodes
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: application}
            matchExpressions: [{key: agents.x-k8s.io/warm-pool-sandbox, operator: Exists}]
      initContainers:
        - name: wait-for-mounts       # the Pod joins the pool once its node can mount
          image: ghcr.io/datalayer/node-mounts:0.1.0   # the chart's image
          command: [node-mounts-sandbox, wait, --copy-to=/opt/node-mounts]
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {requests: {cpu: 50m, memory: 64Mi}, limits: {cpu: 1, memory: 256Mi}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: node-mount-gateway, mountPath: /mnt/datalayer, mountPropagation: HostToContainer}
            - {name: node-mounts-sandbox, mountPath: /opt/node-mounts}
      containers:
        - name: sandbox
          image: python:3.11
          # Starts args once "agent" and "keys" are mounted: in $HOME, with the keys as environment variables.
          command: [/opt/node-mounts/node-mounts-sandbox, exec, --volume=/home, --env-from=keys, agent, --]
          args: [sleep, infinity]     # your application
          env: [{name: HOME, value: /home/agent}]
          workingDir: /               # the home does not exist yet
          resources:
            requests: {cpu: 50m, memory: 128Mi}        # of an idle Pod; raise them to what your users need
            limits: {cpu: 2, memory: 2Gi}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: node-mount-gateway, mountPath: /home, mountPropagation: HostToContainer}
            - {name: node-mounts-sandbox, mountPath: /opt/node-mounts, readOnly: true}
      volumes:
        - {name: node-mount-gateway, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        - {name: node-mounts-sandbox, emptyDir: {}}
---
apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxWarmPool
metadata: {name: applications, namespace: datalayer-runtimes}
spec:
  replicas: 3
  sandboxTemplateRef: {name: application}
  updateStrategy: {type: Recreate}    # Pods of an old template cannot be handed out
