# Uses the account, the token key, the policy and the pool of examples/coding-agent/values.yaml. There is no Service,
# because the replicas listen only on loopback.
apiVersion: apps/v1
kind: Deployment
metadata: {name: conversations, namespace: coding-agent}
spec:
  replicas: 2
  selector: {matchLabels: {app: conversations}}
  template:
    metadata:
      labels: {app: conversations}
    spec:
      serviceAccountName: coding-agent
      terminationGracePeriodSeconds: 900    # a replica finishes its turns before it exits
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: service
          image: IMAGE
          env:
            - {name: POOL, value: assistants}
            - {name: VERSION, value: v1}    # becomes a label of the SandboxClaims
            - {name: IDLE_TIMEOUT, value: "300"}
            - {name: GIT_URL, value: "https://github.com/jpvanhal/inflection"}
            - {name: DEV_SERVER, value: "pip install --user --quiet livereload && ~/.local/bin/livereload --port 3000"}
            - {name: NODE_MOUNTS_TOKEN_KEY, valueFrom: {secretKeyRef: {name: sandbox-token-key, key: key}}}
          startupProbe:                     # kubelet's own probes cannot reach loopback
            exec: {command: [python3, -c, "import socket; socket.create_connection(('127.0.0.1', 8000))"]}
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 90
          resources: {requests: {cpu: 50m, memory: 256Mi}, limits: {memory: 1Gi}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
