profile: datalayer
sharedClaim: {name: shared-fs}
