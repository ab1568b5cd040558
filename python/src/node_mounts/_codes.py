# Generated from grant/code.go by `make docs`. Do not edit.

REMEDIES = {
    "NODE_MOUNT_GATEWAY_UNSUPPORTED_KIND": "Use a documented kind, and enable it with its chart value.",
    "NODE_MOUNT_GATEWAY_INVALID_SOURCE": "Write the source in the format of its kind; a git grant also needs a full commit id.",
    "NODE_MOUNT_GATEWAY_INVALID_TARGET": "Use a name of at most 127 letters, digits, '.', '_' and '-' that starts with a letter, a digit or '_', or up to three such names separated by slashes.",
    "NODE_MOUNT_GATEWAY_SECRET_REFUSED": "Read the message for the cause; `node-mounts secret` creates a Secret that the Pod owns.",
    "NODE_MOUNT_GATEWAY_MOUNT_FAILED": "Read the message for the kernel's or the server's error; the agent keeps retrying.",
    "NODE_MOUNT_GATEWAY_MOUNT_DEAD": "Close the files that are open in it and wait for the agent to remount it; a bucket may need new credentials in its Secret.",
    "NODE_MOUNT_GATEWAY_PROCESS_UNSUPPORTED": "Enable the kind with its chart value, or use a kind that needs no process.",
    "NODE_MOUNT_GATEWAY_TOO_MANY_MOUNTS": "Grant fewer mounts, or raise agent.maxMountsPerPod or agent.maxMountsPerNode.",
    "NODE_MOUNT_GATEWAY_INVALID_GRANT": "Write the annotation with the grant package or in the documented format, and remove anything else from it.",
    "NODE_MOUNT_GATEWAY_POD_UNSUPPORTED": "Read the message for the cause, and create the Pod from the documented template.",
    "NODE_MOUNT_GATEWAY_NOT_READY": "Wait while the agent retries; if it persists, check the Pod's events.",
    "NODE_MOUNT_GATEWAY_HELD": "Stop the process that has an open file or its working directory there, or delete the Pod to be certain.",
    "NODE_MOUNT_GATEWAY_NOT_WRITABLE": "Change the directory's owner or mode, give the Pod its group with supplementalGroups, or grant it read-only.",
    "NODE_MOUNT_GATEWAY_VOLUME_NOT_EMPTY": "Move the files out of the volume, or save them and delete the Pod; the init container `node-mounts-sandbox wait` prevents this.",
    "NODE_MOUNT_GATEWAY_STARTED_EARLY": "Restart the container or delete the Pod; the init container `node-mounts-sandbox wait` prevents this.",
    "NODE_MOUNT_GATEWAY_NO_SPACE": "Ask for a smaller size, revoke other copy-on-write mounts or delete snapshots, or have an admin free space or change the limit that the message names.",
    "NODE_MOUNT_GATEWAY_HAS_CHANGES": "Restore the entry to get the changes back, or discard them with `node-mounts reset` or by revoking the target.",
    "NODE_MOUNT_GATEWAY_SNAPSHOT_REFUSED": "Check `kubectl get mountsnapshots`, and give the mount the snapshot's base.",
    "NODE_MOUNT_GATEWAY_SNAPSHOT_FAILED": "Read the message for the cause, then delete the MountSnapshot and create it again.",
    "NODE_MOUNT_GATEWAY_VOLUME_REFUSED": "Read the message for the cause; the mount appears as soon as the claim can be used on the Pod's node.",
    "NODE_MOUNT_GATEWAY_PULL_FAILED": "Check the reference; a private image needs its Secret in the imagePullSecrets of the Pod's template or service account.",
    "NODE_MOUNT_GATEWAY_HOLDER_FAILED": "Read the message for the reason of the API server, the scheduler or kubelet; the controller keeps retrying.",
    "NODE_MOUNT_GATEWAY_POLICY_DENIED": "`node-mounts can-i` lists what you may mount; a copy-on-write mount keeps its changes, and returns once it is allowed again.",
    "BRIDGE_NOT_PREPARED": "Create the bridge and its Secret, and attach the folder with the bridge's uid.",
    "GATEWAY_KIND_OFF": "Enable the kind with its chart value; buckets and bridges also need credentials.",
}

# These clear without any action, so they do not end a wait.
TRANSIENT = {
    "NODE_MOUNT_GATEWAY_NOT_READY",
}
