package supervisor

import "github.com/datalayer/node-mounts/internal/linux/confined"

// ConfinedName is the name under which a child starts.
const ConfinedName = confined.Argv0
