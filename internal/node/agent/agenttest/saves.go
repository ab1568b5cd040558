package agenttest

import (
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/plan"
)

// WorkspaceReports returns what the agent reports on the Pod's workspaces.
func (p *Pod) WorkspaceReports() grant.WorkspaceReports {
	api, _ := p.N.API.Pod(p.UID)
	return grant.DecodeWorkspaceReports(ptr.Deref(api.WorkspaceReports, ""))
}

// RequestSave acts as the controller: it requests the next save of the copy with this ID, and returns its number.
func (p *Pod) RequestSave(id string) (number int64) {
	p.N.API.Update(p.UID, func(api *plan.Pod) {
		requests := grant.DecodeSaveRequests(ptr.Deref(api.SaveRequests, ""))
		number = requests[id].Number + 1
		requests[id] = grant.SaveRequest{Number: number}
		api.SaveRequests = requests.Encode()
	})
	return number
}

// Save requests a save of the copy with this ID, and waits for its result.
func (p *Pod) Save(id string) grant.SaveResult {
	p.N.T.Helper()
	number := p.RequestSave(id)
	p.AwaitStatus(func(*grant.Status) bool { return p.WorkspaceReports()[id].Requested.Number == number })
	return p.WorkspaceReports()[id].Requested
}
