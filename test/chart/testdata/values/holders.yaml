# Only volumes and images, without a shared claim.
nodeMountGateway: {volumes: true, images: true}
controller: {enabled: true}
holders: {podAnnotations: {gke-gcsfuse/volumes: "true"}, allowAttach: [cephfs.csi.ceph.com]}
