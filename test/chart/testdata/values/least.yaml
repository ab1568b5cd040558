profile: datalayer
sharedVolume: {claimName: shared-fs}
