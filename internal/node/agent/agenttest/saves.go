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
func (p *Pod) RequestSave(id string) (number int64) { return p.requestSave(id, "") }

func (p *Pod) requestSave(id, note string) (number int64) {
	p.changeRequest(id, func(r *grant.SaveRequest) {
		r.Number++
		r.Note = note
		number = r.Number
	})
	return number
}

// SetSaveRequest acts as the controller: it replaces the request for the copy with this ID.
func (p *Pod) SetSaveRequest(id string, request grant.SaveRequest) {
	p.changeRequest(id, func(r *grant.SaveRequest) { *r = request })
}

// NameRecord acts as the controller: it makes the copy with this ID read the store, by naming a new record.
func (p *Pod) NameRecord(id string, record int64) {
	p.changeRequest(id, func(r *grant.SaveRequest) { r.Record = record })
}

func (p *Pod) changeRequest(id string, change func(*grant.SaveRequest)) {
	p.N.API.Update(p.UID, func(api *plan.Pod) {
		requests := grant.DecodeSaveRequests(ptr.Deref(api.SaveRequests, ""))
		request := requests[id]
		change(&request)
		requests[id] = request
		api.SaveRequests = requests.Encode()
	})
}

// Save requests a save of the copy with this ID, and waits for its result.
func (p *Pod) Save(id string) grant.SaveResult {
	p.N.T.Helper()
	return p.SaveWithNote(id, "")
}

// SaveWithNote requests a save with a note for the copy with this ID, and waits for the result.
func (p *Pod) SaveWithNote(id, note string) grant.SaveResult {
	p.N.T.Helper()
	number := p.requestSave(id, note)
	p.AwaitStatus(func(*grant.Status) bool { return p.WorkspaceReports()[id].Requested.Number == number })
	return p.WorkspaceReports()[id].Requested
}
