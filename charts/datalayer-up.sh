#!/usr/bin/env bash
# Installs or upgrades the chart from the variables that Datalayer's `plane up` reads, verifies the nodes, and only
# then enables the gateway in the Operator, whose Pods would otherwise wait for mounts that nobody makes.
#
# Usage: charts/datalayer-up.sh OPERATOR_NAMESPACE OPERATOR_SERVICE_ACCOUNT [HELM_FLAG...]
set -euo pipefail
usage="usage: $0 OPERATOR_NAMESPACE OPERATOR_SERVICE_ACCOUNT [HELM_FLAG...]"
namespace=${1:?$usage} account=${2:?$usage}
shift 2
if [ "${DATALAYER_NODE_MOUNTS_ENABLED:-}" != true ]; then
	echo "nothing is installed, because DATALAYER_NODE_MOUNTS_ENABLED is not true" >&2
	exit 0
fi

operator() {
	kubectl -n "$namespace" set env deployment/datalayer-operator "DATALAYER_NODE_MOUNT_GATEWAY_ENABLED=$1"
}
if [ "${DATALAYER_NODE_MOUNT_GATEWAY_ENABLED:-}" != true ]; then
	operator false
	echo "the gateway is off in the Operator; any agents stay, to unmount what is mounted" >&2
	exit 0
fi

values="profile=datalayer,admission.grants.writers={system:serviceaccount:$namespace:$account}"
values+=,sharedVolume.claimName=${DATALAYER_SHARED_FS_VOLUME_CLAIM_NAME:?the gateway needs a claim}
values+=,credentials=${DATALAYER_NODE_MOUNT_GATEWAY_CREDENTIALS:-false}
values+=,kinds.bucket.enabled=${DATALAYER_NODE_MOUNT_GATEWAY_BUCKETS:-false}
values+=,kinds.bridge.enabled=${DATALAYER_NODE_MOUNT_GATEWAY_LOCAL_BRIDGES:-false}
values+=,kinds.git.enabled=${DATALAYER_NODE_MOUNT_GATEWAY_REPOSITORIES:-false}
helm upgrade --install node-mounts "$(dirname "$0")/node-mounts" -n node-mounts-system --reset-then-reuse-values \
	--set "$values" "$@"
kubectl -n node-mounts-system rollout status ds/datalayer-node-mounts --timeout=10m
node-mounts verify --agent-only
operator true
