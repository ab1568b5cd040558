// Package inquiry defines the messages that the workspace controller and the node agents exchange after a workspace's
// Pod is gone, when annotations can no longer carry them (docs/design/store.md#reports). The messages are files in
// [Dir] of the store.
//
// An inquiry asks an agent whether it still holds its copy of a workspace. A node that was replaced under the same name
// does not, and would otherwise keep the workspace locked for ever. The files are:
//
//	AGENT_NODE_POD_WRITER.asked.0-RANDOM     created by the controller
//	AGENT_NODE_POD_WRITER.present.N-RANDOM   created by the agent if it has the copy; the highest N counts
//	AGENT_NODE_POD_WRITER.missing.N-RANDOM   created by the agent if it does not
//
// The controller deletes old files, unless their writer still holds a workspace's lock. No name is used twice, so a
// deletion that arrives late harms nothing.
package inquiry

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"strconv"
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

var fileName = regexp.MustCompile(`\A([^.]+)\.([a-z]+)\.([0-9]{1,9})-[a-z0-9]+\z`)

// file is a parsed name. Its subject identifies an inquiry.
type file struct {
	name, subject string
	state         State
	number        int
}

// parse returns the zero value for a name of another form, such as that of a partial file.
func parse(name string) file {
	match := fileName.FindStringSubmatch(name)
	if match == nil {
		return file{}
	}
	number, _ := strconv.Atoi(match[3]) // the pattern has validated it
	return file{name: name, subject: match[1], state: State(match[2]), number: number}
}

func (q Inquiry) subject() string {
	return strings.Join([]string{q.Agent, q.Node, q.Pod, q.Writer}, "_")
}

// Of returns the inquiry that a file in Dir belongs to, or the zero value if there is none.
func Of(name string) Inquiry {
	parts := strings.SplitN(parse(name).subject, "_", 4)
	if len(parts) != 4 {
		return Inquiry{}
	}
	return Inquiry{Agent: parts[0], Node: parts[1], Pod: parts[2], Writer: parts[3]}
}

// Listing is the content of Dir at one time.
type Listing struct{ files []file }

// List reads Dir with one request. s is the whole store, as for all functions of this package.
func List(ctx context.Context, s storage.Storage) (Listing, error) {
	entries, err := s.List(ctx, Dir)
	if err != nil {
		return Listing{}, fmt.Errorf("listing the inquiries: %w", err)
	}
	var l Listing
	for _, entry := range entries {
		l.files = append(l.files, parse(entry.Name))
	}
	return l, nil
}

// find reports whether an inquiry was asked, and returns its last reply, or the zero value. Of two with the same number,
// Present counts, because it allows no takeover.
func (l Listing) find(q Inquiry) (isAsked bool, reply file) {
	subject := q.subject()
	for _, f := range l.files {
		winsTie := f.number == reply.number && f.state == Present
		switch {
		case f.subject != subject:
		case f.state == Asked:
			isAsked = true
		case f.number > reply.number, winsTie:
			reply = f
		}
	}
	return isAsked, reply
}

// Read returns the state of an inquiry. Without a reply, that is Asked, even if the inquiry has yet to be created. It
// writes nothing.
func Read(ctx context.Context, s storage.Storage, q Inquiry) (state State, needsCreation bool, _ error) {
	l, err := List(ctx, s)
	if err != nil {
		return Asked, false, err
	}
	isAsked, reply := l.find(q)
	if !isAsked || reply.state == "" {
		return Asked, !isAsked, nil
	}
	return reply.state, false, nil
}

// Create creates an inquiry.
func Create(ctx context.Context, s storage.Storage, q Inquiry) error {
	return create(ctx, s, file{subject: q.subject(), state: Asked})
}

// Ask returns the state of an inquiry, which it creates if necessary.
func Ask(ctx context.Context, s storage.Storage, q Inquiry) (State, error) {
	state, needsCreation, err := Read(ctx, s, q)
	if needsCreation {
		err = Create(ctx, s, q)
	}
	return state, err
}

// Reply brings the replies of one agent up to date.
func (l Listing) Reply(ctx context.Context, s storage.Storage, agent string, hasCopy func(Inquiry) bool) error {
	asked := map[Inquiry]bool{}
	for _, f := range l.files {
		if q := Of(f.name); f.state == Asked && q.Agent == agent {
			asked[q] = true
		}
	}
	var errs []error
	for q := range asked {
		state := Missing
		if hasCopy(q) {
			state = Present
		}
		if _, last := l.find(q); last.state != state {
			errs = append(errs, create(ctx, s, file{subject: q.subject(), state: state, number: last.number + 1}))
		}
	}
	return errors.Join(errs...)
}

func create(ctx context.Context, s storage.Storage, f file) error {
	name := fmt.Sprintf("%s.%s.%d-%s", f.subject, f.state, f.number, strings.ToLower(rand.Text()[:16]))
	err := storage.WriteFile(ctx, s, path.Join(Dir, name), nil)
	if err != nil && !errors.Is(err, fs.ErrExist) { // a repeated request finds its own file
		return fmt.Errorf("creating %s: %w", name, err)
	}
	return nil
}
