--- # NetworkPolicy datalayer-node-mounts: as in least.yaml
---
# Source: node-mounts/templates/relay.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: "datalayer-node-mounts-relay"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
      app.kubernetes.io/component: relay
  policyTypes: [Ingress, Egress]
  ingress:
    # Both ends of a bridge may connect from anywhere.
    - ports:
        - protocol: TCP
          port: 9402
    # Health and metrics.
    - from:
        - namespaceSelector:
            matchExpressions:
              - key: kubernetes.io/metadata.name
                operator: NotIn
                values: ["datalayer-runtimes"]
      ports:
        - protocol: TCP
          port: 9403
  # The relay opens no outgoing connections.
  egress: []
--- # ResourceQuota datalayer-node-mounts-critical-pods: as in least.yaml
--- # ServiceAccount datalayer-node-mounts: as in least.yaml
---
# Source: node-mounts/templates/relay.yaml
# With an emptyDir, every upgrade would lose all bridges.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: "datalayer-node-mounts-relay"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: "fast"
  resources:
    requests:
      storage: 1Gi
--- # Role datalayer-node-mounts: as in least.yaml
--- # Role datalayer-node-mounts-events: as in least.yaml
--- # RoleBinding datalayer-node-mounts: as in least.yaml
--- # RoleBinding datalayer-node-mounts-events: as in least.yaml
---
# Source: node-mounts/templates/relay.yaml
apiVersion: v1
kind: Service
metadata:
  name: "datalayer-node-mounts-relay"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  selector:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/component: relay
  ports:
    - name: relay
      port: 9402
      targetPort: relay
--- # DaemonSet datalayer-node-mounts: as in least.yaml, except:
#              volumeName: node-mount-gateway
#            relay:
#              allowInsecure: false
# -            host: ""
# +            host: relay.example.org
#            sharedVolume:
#              claimName: shared-fs
#              extra: {}
---
# Source: node-mounts/templates/relay.yaml
# Connection state is in memory, so there is one replica, and it is recreated instead of rolled.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: "datalayer-node-mounts-relay"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: relay
spec:
  minReadySeconds: 2
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
      app.kubernetes.io/component: relay
  template:
    metadata:
      labels:
        app.kubernetes.io/name: node-mounts
        app.kubernetes.io/instance: "nm"
        app.kubernetes.io/component: relay
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9403"
        prometheus.io/path: /metrics
    spec:
      nodeSelector:
        kubernetes.io/os: linux
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: relay
          image: "ghcr.io/datalayer/node-mounts:0.1.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          command: [/usr/local/bin/node-mounts-relay]
          args:
            - --state=/var/lib/node-mounts-relay/bridges.json
            - --url=wss://relay.example.org:8443
            - --max-bridges=50
          env:
            - name: NODE_MOUNTS_RELAY_KEY
              valueFrom:
                secretKeyRef:
                  name: "relay-secrets"
                  key: key
            - name: NODE_MOUNTS_RELAY_TOKEN
              valueFrom:
                secretKeyRef:
                  name: "relay-secrets"
                  key: token
          ports:
            - name: relay
              containerPort: 9402
            - name: metrics
              containerPort: 9403
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics
            timeoutSeconds: 10
            failureThreshold: 6
          # Not /readyz: a relay that is full must stay in its Service, so that bridges can be revoked.
          readinessProbe:
            tcpSocket:
              port: relay
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 20m
              memory: 64Mi
          volumeMounts:
            - name: state
              mountPath: /var/lib/node-mounts-relay
      volumes:
        - name: state
          persistentVolumeClaim:
            claimName: "datalayer-node-mounts-relay"
---
# Source: node-mounts/templates/relay.yaml
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: "datalayer-node-mounts-relay"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
  annotations:
    nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
    nginx.ingress.kubernetes.io/proxy-send-timeout: "3600"
spec:
  ingressClassName: "nginx"
  tls:
    - hosts: ["relay.example.org"]
      secretName: "relay-tls"
  rules:
    - host: "relay.example.org"
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: "datalayer-node-mounts-relay"
                port:
                  name: relay
--- # ValidatingAdmissionPolicy datalayer-node-mounts-agents: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-roles: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-one-release: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-grants: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-subresources: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-holders: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-holder-access: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-pods: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-pod-warnings: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-sandboxes: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-agents: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-roles: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-one-release: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-grants: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-subresources: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-holders: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-holder-access: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-pods: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-pod-warnings: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-sandboxes: as in least.yaml
---
# NOTES.txt
# Agents of node-mounts 0.1.0 serve the Pods of datalayer-runtimes from the claim shared-fs.
# 
# Grants may be written by cluster admins. Add accounts to admission.grants.writers.
# 
# The relay is at https://relay.example.org:8443. Each user needs a token from `node-mounts relay issue-token USER`, which takes the admin token:
# 
#   kubectl -n datalayer-system get secret relay-secrets -o jsonpath='{.data.token}' | base64 -d
# 
# To check the installation:
# 
#   kubectl -n datalayer-system rollout status ds/datalayer-node-mounts
#   node-mounts verify
