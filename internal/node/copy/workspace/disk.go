package workspace

import (
	"context"

	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
)

// NodeDisk returns the Disk of a node's copies.
func NodeDisk(copies *overlay.Copies) Disk { return nodeDisk{copies} }

// nodeDisk and nodeCopy only convert the results of package overlay to this package's interfaces.
type nodeDisk struct{ *overlay.Copies }

type nodeCopy struct{ *overlay.Copy }

func (d nodeDisk) Workspaces() []Copy {
	var found []Copy
	for _, c := range d.All() {
		if c.Record().IsWorkspace() {
			found = append(found, nodeCopy{c})
		}
	}
	return found
}

func (d nodeDisk) Acquire(ctx context.Context, r overlay.Request) (Copy, error) {
	c, err := d.Copies.Acquire(ctx, r)
	if err != nil {
		return nil, err
	}
	return nodeCopy{c}, nil
}

func (c nodeCopy) Prepare(ctx context.Context, r overlay.Request, rec overlay.Record) (Draft, error) {
	draft, err := c.Copy.Prepare(ctx, r, rec)
	if err != nil {
		return nil, err
	}
	return draft, nil
}

func (c nodeCopy) Redraft() Draft { return c.Copy.Redraft() }

func (c nodeCopy) OpenForSave(ctx context.Context) (stored.Layers, error) {
	layers, err := c.Copy.OpenForSave(ctx)
	if err != nil {
		return nil, err
	}
	return layers, nil
}
