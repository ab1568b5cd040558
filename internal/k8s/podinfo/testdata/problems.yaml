# Statuses of Pods, and the problem that Go and Python report for each. Python stops waiting for one that is lasting.
- status:
    initContainerStatuses: [{name: init, state: {terminated: {exitCode: 0, message: "sandboxd-token:SECRET"}}}]
    containerStatuses: [{name: main, state: {waiting: {reason: PodInitializing}}}]
- status:
    containerStatuses: [{name: main, restartCount: 5, state: {running: {}}, lastState: {terminated: {exitCode: 1}}}]
- problem: the container main has exited with status 3; `kubectl logs` shows why
  lasting: true
  status:
    containerStatuses:
      - name: main
        restartCount: 2
        state: {waiting: {reason: CrashLoopBackOff}}
        lastState:
          terminated: &short {exitCode: 3, message: "error: SECRET", startedAt: "2026-01-01T00:00:00Z", finishedAt: "2026-01-01T00:00:01Z"}
- problem: the container init has exited with status 3; `kubectl logs` shows why
  status:
    initContainerStatuses: [{name: init, state: {terminated: *short}}]
- problem: the container main has exited with status 1; `kubectl logs` shows why
  status:
    containerStatuses:
      - {name: main, restartCount: 9, state: {terminated: {exitCode: 1, startedAt: "2026-01-01T00:00:00Z", finishedAt: "2026-01-01T01:00:00Z"}}}
- problem: the container main has run out of memory (OOMKilled); use less, or raise its memory limit
  status:
    containerStatuses: [{name: main, state: {terminated: {exitCode: 137, reason: OOMKilled}}}]
- problem: the container main has lost its gVisor sandbox; the usual cause is the Pod's memory limit
  status:
    containerStatuses:
      - name: main
        restartCount: 2
        state: {waiting: {reason: RunContainerError}}
        lastState: {terminated: {exitCode: 128, reason: StartError, message: "creating container: cannot load sandbox: SECRET"}}
- problem: the container main cannot run its command (StartError); check that its image contains that program
  lasting: true
  status:
    containerStatuses:
      - name: main
        restartCount: 2
        state: {waiting: {reason: RunContainerError, message: SECRET}}
        lastState: {terminated: {exitCode: 128, reason: StartError, message: SECRET}}
- problem: "the container main cannot pull its image (a:1: not found); check the image's name and the Pod's imagePullSecrets"
  lasting: true
  status:
    containerStatuses: [{name: main, state: {waiting: {reason: ImagePullBackOff, message: 'Back-off pulling image "a:1": ErrImagePull: a:1: not found'}}}]
- problem: the container main cannot pull its image (429 Too Many [2J Requests); check the image's name and the Pod's imagePullSecrets
  status:
    containerStatuses: [{name: main, state: {waiting: {reason: ErrImagePull, message: "429 Too Many\e[2J\nRequests"}}}]
- problem: the container main cannot be created (secret "a" not found); correct the Pod's spec, or create what it refers to
  lasting: true
  status:
    containerStatuses: [{name: main, state: {waiting: {reason: CreateContainerConfigError, message: secret "a" not found}}}]
- problem: the container main cannot be created (CreateContainerError); correct the Pod's spec, or create what it refers to
  status:
    containerStatuses: [{name: main, state: {waiting: {reason: CreateContainerError, message: SECRET}}}]
- problem: "no node fits the Pod (0/2 nodes are available: 2 Insufficient cpu); add a node, or change the Pod's requests or selectors"
  status:
    conditions:
      - {type: PodScheduled, status: "False", reason: Unschedulable, message: "0/2 nodes are available: 2 Insufficient cpu. preemption: not eligible."}
- problem: the Pod's node is not ready; wait for that node, or take the Pod's workspaces over if it is lost
  lasting: true
  status:
    conditions: [{type: Ready, status: "False"}, {type: ContainersReady, status: "True"}]
- problem: "kubelet has ended the Pod (Evicted: The node was low on resource: memory); check its resources and its node"
  lasting: true
  status: {phase: Failed, reason: Evicted, message: "The node was low on resource: memory. "}
- problem: "the Pod has ended (Succeeded); `kubectl describe pod` shows whether kubelet has evicted it"
  lasting: true
  status: {phase: Succeeded, conditions: [{type: PodReadyToStartContainers, status: "False"}]}
