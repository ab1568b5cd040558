# What agent-sandbox reports in the condition Ready of a claim without a Pod, and the hint of both the CLI and Python.
# age is in seconds. A claim that is created in the future stays new, however slow the test is.
- {age: -3600, hint: &wait "the pool may have had no warm Pod, so wait for a new one, or raise the pool's replicas"}
- {age: 60, reason: SandboxMissing, message: Sandbox does not exist, hint: *wait}
- {age: 60, reason: SandboxNotReady, message: Sandbox is not ready, hint: *wait}
- {age: 60, reason: DependenciesNotReady, message: Pod does not exist, hint: *wait}
- {age: 60, reason: DependenciesNotReady, message: "Pod exists with phase: Pending; Service Exists", hint: *wait}
- {age: 60, reason: DependenciesNotReady, message: Pod is Running but not Ready, hint: *wait}
- {age: 60, reason: SandboxCreatePending, message: Sandbox already created; waiting for cache to converge, hint: *wait}
- {age: 60, hint: check that agent-sandbox's controller runs}
- reason: WarmPoolNotFound
  message: SandboxWarmPool "typo" not found
  hint: &other "remove that cause, or check the sandbox's pool and its template"
- {reason: ReconcilerError, message: 'Error seen: pods "a" is forbidden: no service account', hint: *other}
- reason: ReconcilerError
  message: 'Error seen: pods "a" is forbidden: exceeded quota: pods'
  hint: suspend other sandboxes, or raise the namespace's ResourceQuota
