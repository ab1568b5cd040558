# The cases of test_clients.py. Each runs with the CLI, the Go client and the Python client, which must agree.
#
# A step has at most one action, and then what must be true:
#
#   mount      mounts the case's workspace at "work", with this template. A commit is "first" (in the repository) or
#              "unknown" (no node can fetch it).
#   typo       misspells the workspace's name in that call
#   with       further targets of the same call, which get a home folder
#   unmount    a target
#   delete     deletes the workspace, and does "purge" or "retain" its files
#   purge      purges the retained data that the client lists for the workspace
#   save       saves the workspace, with this note
#   rewind     rewinds to the checkpoint that has had this note. "unknown" is a number that none has.
#   fork       forks such a checkpoint, at the default target
#   promote    promotes the case's "fork", or does so by "force"
#   pin, unpin such a checkpoint
#   of         "fork" makes a deletion act on the case's fork
#   snapshot   takes a snapshot of such a checkpoint
#   drop       drops "all" of the history, or that before such a checkpoint
#   do         something else: see ACTIONS
#   pod, user  "one" and "ada" by default. "service" is a delegate.
#   by         "other" runs the step with another client. Such a case runs for every pair.
#   fails      the reason; by default the action succeeds
#   workspace  some of the Workspace's state: see World.state. null if there must be none.
#   retained   the number of RetainedData with its name
#   history    the kept checkpoints: their notes, "-" for none, "back to NOTE" after a rewind, or "promoted"
#   snapshots  the number of MountSnapshots
#   granted    the Pod's targets
#   bindings   the number of MountBindings

- name: a name alone creates nothing
  steps:
    - {mount: {}, fails: WorkspaceNotFound, workspace: null, granted: [], bindings: 0}
    - {mount: {size: 32Mi}, pod: two, workspace: {base: empty, size: 32Mi, pod: two, owner: ada}, bindings: 1}

# An unmount would have saved the workspace.
- name: a mistyped name leaves the target's workspace mounted
  steps:
    - {mount: {size: 32Mi}}
    - {mount: {}, typo: true, fails: WorkspaceNotFound, granted: [work], bindings: 1}
    - {mount: {}, workspace: {pod: one, saved: false}}

- name: a workspace continues in the next Pod, only grows, and outlives its bindings
  steps:
    - {mount: {commit: first, size: 32Mi}, workspace: {base: first, size: 32Mi, pod: one}}
    - {mount: {commit: first, size: 64Mi}, workspace: {size: 64Mi}}
    - {mount: {size: 16Mi}, workspace: {base: first, size: 64Mi}}
    - {unmount: work, workspace: {pod: null, saved: true}, bindings: 0}
    - {mount: {}, pod: two, workspace: {base: first, size: 64Mi, pod: two}}

- name: a size that the node cannot apply is a failure, until the next mount
  steps:
    - {mount: {size: 32Mi}}
    - {do: fill the node's disk}
    - {mount: {size: 64Mi}, fails: NotGrown, granted: [work], workspace: {pod: one}}
    - {mount: {size: 64Mi}, fails: NotGrown, granted: [work]}
    - {mount: {}, granted: [work]}
    - {unmount: work}
    - {mount: {size: 64Mi}, workspace: {size: 64Mi, pod: one}}

- name: a wrong commit is corrected, also from another Pod
  steps:
    - {mount: {commit: unknown, size: 32Mi}, fails: MountFailed, workspace: {base: unknown, pod: null}}
    - {mount: {commit: first, size: 32Mi}, workspace: {base: first, pod: one}}
    - {unmount: work}
    - {delete: purge}
    - {mount: {commit: unknown, size: 32Mi}, fails: MountFailed}
    - {mount: {revision: main, size: 16Mi}, pod: two, workspace: {base: first, size: 16Mi, pod: two}}

- name: a size is corrected until the first mount
  steps:
    - {mount: {commit: unknown, size: 64Mi}, fails: MountFailed}
    - {mount: {commit: unknown, size: 32Mi}, fails: MountFailed, workspace: {base: unknown, size: 32Mi}}
    - {mount: {size: 16Mi}, fails: MountFailed, workspace: {base: unknown, size: 32Mi}}

- name: an opened workspace keeps its base and its mount
  steps:
    - {mount: {commit: first, size: 32Mi}}
    - {mount: {commit: unknown}, fails: WorkspaceConflict, workspace: {base: first, pod: one}, granted: [work]}
    - {delete: purge, fails: WorkspaceInUse}
    - {delete: retain, fails: WorkspaceInUse}
    - {mount: {empty: true}, pod: two, fails: WorkspaceConflict, workspace: {base: first}, granted: []}
    - {mount: {commit: first}, granted: [work]}

- name: a branch is resolved once
  steps:
    - {mount: {revision: main, size: 32Mi}, workspace: {base: first}}
    - {unmount: work}
    - {do: remove git}
    - {mount: {revision: main}, pod: two, workspace: {base: first, pod: two}}
    - {mount: {revision: other}, pod: two, fails: WorkspaceConflict}

- name: what the policy refuses is neither created nor grown
  steps:
    - {mount: {size: 2Gi}, fails: PolicyDenied, workspace: null}
    - {mount: {snapshot: typo}, fails: SnapshotNotFound, workspace: null}
    - {mount: {size: 32Mi}}
    - {mount: {size: 2Gi}, fails: PolicyDenied, workspace: {size: 32Mi}, granted: [work]}
    - {mount: {size: 64Mi}, workspace: {size: 64Mi}}

- name: another user's workspace is neither mounted, grown nor corrected
  steps:
    - {mount: {commit: unknown, size: 32Mi}, fails: MountFailed}
    - {mount: {}, user: service, pod: two, fails: PolicyDenied, granted: []}
    - {mount: {size: 64Mi}, user: service, pod: two, fails: PolicyDenied}
    - mount: {commit: first}
      user: service
      pod: two
      fails: PolicyDenied
      workspace: {base: unknown, size: 32Mi, owner: ada}

- name: a deleted workspace returns only with the next call
  steps:
    - {mount: {commit: unknown, size: 32Mi}, fails: MountFailed}
    - {do: delete the workspace, workspace: null}
    - {mount: {commit: unknown, size: 32Mi}, fails: MountFailed, workspace: {base: unknown}}

- name: retained files are adopted without the Git server
  steps:
    - {mount: {revision: main, size: 64Mi}}
    - {unmount: work}
    - {delete: retain, workspace: null, retained: 1}
    - {do: remove git}
    - {mount: {revision: main}, pod: two, workspace: {base: first, adopted: true}, retained: 0}

- name: retained files are adopted by their owner, also after the branch has moved
  steps:
    - {mount: {revision: main, size: 64Mi}}
    - {unmount: work}
    - {delete: retain, workspace: null, retained: 1}
    - {do: move the branch}
    - {mount: {revision: main, size: 32Mi}, pod: two, workspace: {base: first, size: 64Mi, adopted: true}, retained: 0}
    - {unmount: work, pod: two}
    - {delete: retain, retained: 1}
    - {mount: {size: 32Mi}, user: service, workspace: {base: empty, adopted: false}, retained: 1}

- name: another base needs a purge, which a deletion includes
  steps:
    - {mount: {size: 32Mi}}
    - {unmount: work}
    - {delete: retain, retained: 1}
    - {mount: {commit: first}, fails: RetainedDataConflict, granted: [], retained: 1}
    - {delete: purge, workspace: null, retained: 1}
    - {purge: true, retained: 0}
    - {mount: {commit: first}, workspace: {base: first, adopted: false}}
    - {unmount: work}
    - {delete: purge, workspace: null, retained: 0}
    - {mount: {size: 32Mi}, workspace: {base: empty, adopted: false}}

- name: one client revokes what another has mounted
  steps:
    - {mount: {size: 32Mi}, with: [home], granted: [home, work]}
    - {unmount: work, by: other, workspace: {pod: null, saved: true}, granted: [home]}
    - {unmount: home, by: other, granted: [], bindings: 0}

- name: one client grows what another has mounted
  steps:
    - {mount: {size: 32Mi}, with: [home]}
    - {mount: {size: 2Gi}, by: other, fails: PolicyDenied, granted: [home, work]}
    - {mount: {size: 64Mi}, by: other, workspace: {size: 64Mi, pod: one, saved: false}, granted: [home, work]}

# The Python client names the claim, and the others its Pod.
- name: one client grows and revokes what another has mounted for a service in a claimed sandbox
  steps:
    - {mount: {size: 32Mi}, user: service, pod: claimed, workspace: {pod: claimed, owner: null}}
    - {mount: {size: 64Mi}, user: service, pod: claimed, by: other, workspace: {size: 64Mi, saved: false}, bindings: 1}
    - {unmount: work, user: service, pod: claimed, by: other, workspace: {pod: null, saved: true}, bindings: 0}

- name: a save takes a note, a rewind is undone by another, and history is dropped
  steps:
    - {mount: {size: 32Mi}}
    - {do: work}
    - {unmount: work}
    - {save: one, history: ["-", one]}
    - {save: one, history: ["-", one]}
    - {do: work}
    - {save: "", history: ["-", one, "-"]}
    - {save: two}
    - {rewind: unknown, fails: CheckpointNotFound, history: ["-", one, "-", two]}
    - {rewind: one, history: ["-", one, "-", two, back to one]}
    - {rewind: two, history: ["-", one, "-", two, back to one, back to two]}
    - {drop: unknown, fails: CheckpointNotFound}
    - {drop: two, history: [two, back to one, back to two]}
    - {drop: all, history: [back to two]}
    - {rewind: one, fails: CheckpointNotFound}

- name: a fork keeps its checkpoint and its parent, and is promoted
  steps:
    - {mount: {size: 32Mi}}
    - {do: work}
    - {unmount: work}
    - {save: one}
    - {do: work}
    - {fork: one, granted: [work], snapshots: 0}
    - {do: work in the fork}
    - {drop: all, fails: CheckpointPinned}
    - {delete: purge, fails: CheckpointPinned, workspace: {forks: 1}}
    - {promote: fork, fails: ParentChanged}
    - {promote: force, history: ["-", one, "-", promoted]}
    - {rewind: one, history: ["-", one, "-", promoted, back to one]}
    - {unmount: work}
    - {delete: purge, of: fork}
    - {snapshot: one, snapshots: 1}
    - {drop: all, snapshots: 1}
    - {fork: one, pod: two, fails: CheckpointNotFound, granted: []}

- name: a pin keeps its checkpoint, and a refused pin is withdrawn
  steps:
    - {mount: {size: 32Mi}}
    - {do: work}
    - {unmount: work}
    - {save: one}
    - {do: work}
    - {pin: one, workspace: {pins: 1}}
    - {pin: unknown, fails: CheckpointNotFound, workspace: {pins: 1}}
    - {drop: all, fails: CheckpointPinned}
    - {unpin: one, workspace: {pins: 0}}
    - {drop: all, history: ["-"]}

- name: the history is set where a workspace is created or continued
  steps:
    - {mount: {keepLast: 5}, fails: WorkspaceNotFound, workspace: null, bindings: 0}
    - {mount: {size: 32Mi, keepLast: 5}, workspace: {keep: {keepLast: 5}}}
    - {mount: {keepDaily: 0}, workspace: {keep: {keepLast: 5, keepDaily: 0}, pod: one}}
    - {mount: {}, workspace: {keep: {keepLast: 5, keepDaily: 0}}}
    - {mount: {budget: 48Mi}, workspace: {keep: {keepLast: 5, keepDaily: 0, budget: 48Mi}}}
    - {mount: {temporary: true}, fails: WorkspaceConflict, granted: [work]}
