# Only volumes and images, without a shared volume.
kinds: {persistentVolumeClaim: {enabled: true}, image: {enabled: true}}
holders: {podAnnotations: {gke-gcsfuse/volumes: "true"}, allowAttach: [cephfs.csi.ceph.com]}
