package holder

import (
	"encoding/json"

	"github.com/datalayer/node-mounts/grant"
)

// Problem is why a Pod has no running holder for a source.
type Problem struct {
	// Code is grant.CodeVolumeRefused, grant.CodePullFailed, grant.CodeHolderFailed or grant.CodeLimitExceeded.
	Code grant.Code `json:"code"`
	// Message is one sentence with the cause, such as kubelet's or the scheduler's reason, and what to do.
	Message string `json:"message"`
}

// Problems is the content of the annotation grant.Names.HolderProblems on a tenant, by Key.Source. The
// controller writes it, and the agent copies it to the status of the mounts that have no holder. A holder
// that is merely starting has no entry.
type Problems map[string]Problem

// DecodeProblems parses the annotation, which may be nil. It returns no problems if that is malformed.
func DecodeProblems(annotation *string) Problems {
	if annotation == nil {
		return nil
	}
	var all Problems
	if err := json.Unmarshal([]byte(*annotation), &all); err != nil {
		return nil
	}
	return all
}

// Encode returns the annotation, or nil if there are no problems and it is to be removed.
func (p Problems) Encode() *string {
	if len(p) == 0 {
		return nil
	}
	encoded, _ := json.Marshal(p) // cannot fail for this type
	return new(string(encoded))
}
