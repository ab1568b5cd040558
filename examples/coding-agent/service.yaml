# A Pod in which to run the examples, in place of your service's Deployment.
apiVersion: v1
kind: Pod
metadata: {name: service, namespace: coding-agent}
spec:
  serviceAccountName: coding-agent
  terminationGracePeriodSeconds: 1    # sleep ignores SIGTERM
  containers:
    - name: service
      image: python:3.11
      command: [sleep, infinity]
      workingDir: /srv
      env:
        - {name: NODE_MOUNTS_TOKEN_KEY, valueFrom: {secretKeyRef: {name: sandbox-token-key, key: key}}}
