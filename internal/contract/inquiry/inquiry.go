// Package inquiry lets the snapshot controller ask a node agent whether it still has its copy of a workspace. A node
// that was replaced under the same name does not, and would otherwise keep the workspace locked for ever.
//
// The two usually talk through the annotations of the workspace's Pod. An inquiry is for when that Pod is gone, so it
// goes through the store (docs/adr/0054). The files in [Dir] are:
//
//	AGENT_NODE_POD_WRITER.asked     created by the controller
//	AGENT_NODE_POD_WRITER.present   created by the agent while it has the copy
//	AGENT_NODE_POD_WRITER.missing   created by the agent while it does not
//
// The controller deletes them all once the workspace has another writer.
package inquiry

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/store/storage"
)

// Dir is the directory of all inquiries, relative to storedir.Root. No namespace can have this name.
const Dir = ".inquiries"

// Inquiry identifies a question.
type Inquiry struct {
	// Agent is the UID of the agent's Pod. Unlike the name of a node, it is unique among the clusters and releases that
	// share a store.
	Agent string
	// Node is the UID of the Node, so that a recreated one is asked again.
	Node string
	// Pod is the UID of the Pod that has opened the workspace, and Writer is the ID of its copy.
	Pod, Writer string
}

// State is how far an inquiry is.
type State string

// The states of an inquiry. The agent changes its reply if its disk does, as when that was mounted late.
const (
	Asked   State = "asked"
	Present State = "present"
	Missing State = "missing"
)

func (q Inquiry) file(state State) string {
	return fmt.Sprintf("%s_%s_%s_%s.%s", q.Agent, q.Node, q.Pod, q.Writer, state)
}

// Parse returns the inquiry that a file in Dir belongs to, or false if its name has another form.
func Parse(file string) (Inquiry, State, bool) {
	name, state, _ := strings.Cut(file, ".")
	parts := strings.SplitN(name, "_", 4)
	if len(parts) != 4 {
		return Inquiry{}, "", false
	}
	return Inquiry{Agent: parts[0], Node: parts[1], Pod: parts[2], Writer: parts[3]}, State(state), true
}

// Ask returns the state of an inquiry, which it creates if necessary. s is the whole store.
func Ask(ctx context.Context, s storage.Storage, q Inquiry) (State, error) {
	names, err := list(ctx, s)
	if err != nil {
		return Asked, err
	}
	if !slices.Contains(names, q.file(Asked)) {
		return Asked, create(ctx, s, q.file(Asked))
	}
	for _, reply := range []State{Present, Missing} {
		if slices.Contains(names, q.file(reply)) {
			return reply, nil
		}
	}
	return Asked, nil
}

// Reply brings the replies of one agent up to date. s is the whole store.
func Reply(ctx context.Context, s storage.Storage, agent string, hasCopy func(Inquiry) bool) error {
	names, err := list(ctx, s)
	if err != nil {
		return err
	}
	var errs []error
	for _, name := range names {
		q, state, valid := Parse(name)
		if !valid || state != Asked || q.Agent != agent {
			continue
		}
		right := q.file(Missing)
		wrong := q.file(Present)
		if hasCopy(q) {
			right, wrong = wrong, right
		}
		if slices.Contains(names, wrong) {
			errs = append(errs, s.Delete(ctx, path.Join(Dir, wrong)))
		}
		if !slices.Contains(names, right) {
			errs = append(errs, create(ctx, s, right))
		}
	}
	return errors.Join(errs...)
}

func list(ctx context.Context, s storage.Storage) (names []string, _ error) {
	files, err := s.List(ctx, Dir)
	if err != nil {
		return nil, fmt.Errorf("listing the inquiries: %w", err)
	}
	for _, file := range files {
		names = append(names, file.Name)
	}
	return names, nil
}

func create(ctx context.Context, s storage.Storage, name string) error {
	err := storage.WriteFile(ctx, s, path.Join(Dir, name), nil)
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("creating %s: %w", name, err)
	}
	return nil
}
