// Package node runs a real Kubernetes node for tests: etcd, kube-apiserver,
// kube-controller-manager, kube-scheduler, kubelet, and containerd with runc and gVisor,
// isolated in Linux namespaces.
//
// There are three nested environments:
//
//   - The host is where the tests were started. A run leaves nothing on it.
//   - The lab is the test binary, re-executed by Main in new mount, network and UTS
//     namespaces. It shares its network with the node, so tests reach the API server directly.
//   - The machine is the node. It has its own pid, mount, IPC and cgroup namespaces, an init
//     process that starts the components, and a root filesystem: an ext4 image (the
//     disk) with the host's /usr mounted into it. Node.Join adds further machines, the workers.
//
// When the machine's init exits, all its processes and mounts are destroyed. It exits on Stop,
// and when the lab dies for any reason, which closes its standard input. Reboot starts a new
// machine on the same disk. Labs are independent, so several test processes can run at once.
package node
